#!/usr/bin/env bash
# An end-to-end demo. It builds and starts 3 control nodes and 5 vector nodes on loopback, and loads 1,797 digit vectors into a
# collection. Under continuous client load it then adds a node, kills a primary, kills all control nodes, migrates a shard,
# drains a node, rebalances a hot node, splits a shard, and rebuilds the collection behind its alias. Exits with 1 if data is
# lost or wrong, or if a request fails for any reason other than the killed primary.
#   scripts/demo.sh --keep         leaves the cluster running and prints its URLs
#   scripts/demo.sh --secure       uses TLS, tokens and roles
#   scripts/demo.sh --built DIR    uses the binaries in DIR instead of building
set -euo pipefail
cd "$(dirname "$0")/.."
. scripts/toolchain.sh
. scripts/local-nodes.sh

asked_to_keep="" secure="" bin=""
while [ $# -gt 0 ]; do
    case "$1" in
        --keep) asked_to_keep=--keep; shift ;;
        --secure) secure=--secure; shift ;;
        --built) bin=${2:?"--built needs a directory"}; shift 2 ;;
        *) sed -n '2,/^set /{/^# /s/^# //p}' "$0"; [ "$1" = --help ] && exit 0; exit 2 ;;
    esac
done

if [ -z "$bin" ]; then
    say "building without optimization (the first build takes several minutes, and scripts/test.sh reuses it)"
    use_profile dev
    build_programs ruvector-cluster vector-node demo-client
    bin=$built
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
