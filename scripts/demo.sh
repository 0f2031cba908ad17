#!/usr/bin/env bash
# A cluster end to end on real vectors: builds, starts 3 control nodes and 5 vector nodes on loopback, loads 1,797 digits, then
# joins, kills, migrates, drains and spreads a hot node's load under a client that never pauses. Exits with 1 if anything is
# lost, wrong, or failed outside the one gap that a killed primary costs.
#   scripts/demo.sh --keep         leaves the cluster running and prints its URLs
#   scripts/demo.sh --secure       with TLS, tokens and roles
#   scripts/demo.sh --built DIR    the binaries that are in DIR, nothing is built
set -euo pipefail
cd "$(dirname "$0")/.."
. scripts/toolchain.sh
. scripts/local-nodes.sh

asked_to_keep="" secure="" bin=""
while [ $# -gt 0 ]; do
    case "$1" in
        --keep) asked_to_keep=--keep; shift ;;
        --secure) secure=--secure; shift ;;
        --built) bin=${2:?"--built takes a folder"}; shift 2 ;;
        *) sed -n '2,/^set /{/^# /s/^# //p}' "$0"; [ "$1" = --help ] && exit 0; exit 2 ;;
    esac
done

if [ -z "$bin" ]; then
    need_toolchain
    say "building in release (minutes the first time)"
    cargo build --release --locked -p ruvector-cluster -p vector-node -p ruvector-cluster-demo
    bin="${CARGO_TARGET_DIR:-target}/release"
fi
for name in ruvector-cluster vector-node demo-client; do
    [ -x "$bin/$name" ] || fail "$bin lacks $name"
done

begin_work demo
keep=$asked_to_keep

gzip -dc verify/demo/data/digits.csv.gz >"$work/digits.csv"
ended=0
run_program "$bin/demo-client" --bin-dir "$bin" --digits "$work/digits.csv" --work-dir "$work" $keep $secure || ended=$?
status=$ended
exit "$status"
