#!/usr/bin/env bash
# Measures the built binaries on this machine, etcd beside them in the same run; installs what is missing. Without a part, all parts.
#   scripts/bench.sh writes       labels of 1,000 data nodes on three control nodes, beside etcd's puts over gRPC: 1, 64 and 256 clients
#   scripts/bench.sh reads        a shard for 64 clients: stale, linearizable; beside etcd's ranges over gRPC and a bare axum handler
#   scripts/bench.sh failover     the leader killed 20 times, and asked to hand over 20 times; beside etcd
#   scripts/bench.sh tls          writes, reads and failover with and without TLS and tokens, side by side
#   scripts/bench.sh steady       10 minutes of full load: exits with 1 if there was an election or a request failed
#   scripts/bench.sh scale        10,000, 100,000 and 1,000,000 shards: memory, restart, a new follower, snapshots beside writes, the map, 5,000 watchers
#   scripts/bench.sh migration    primaries that move under load: exits with 1 if a request failed, or anything was lost, stale or twice
# Options: --rounds N and --seconds N (writes, reads, tls), --minutes N (steady), --shards N,... (scale), --migrations N, --vectors N, --load PERCENT (migration).
#   --compare FILE                also measures the writes of another build's ruvector-cluster binary in the same run; may be repeated
set -euo pipefail
started_in=$PWD
cd "$(dirname "$0")/.."
. scripts/toolchain.sh
. scripts/local-nodes.sh

usage() { sed -n '2,11s/^# \{0,1\}//p' scripts/bench.sh; }

part=all
case "${1-}" in
    writes | reads | failover | tls | steady | scale | migration) part=$1 && shift ;;
    --help) usage && exit 0 ;;
    '' | --*) ;;
    *) usage >&2 && exit 2 ;;
esac
control=() compare=() steady=() scale=() migration=()
while [ $# -gt 0 ]; do
    if [ "$1" = --compare ]; then
        case "${2-}" in /*) other=$2 ;; *) other=$started_in/${2-} ;; esac
        if [ ! -f "$other" ] || [ ! -x "$other" ]; then fail "--compare takes a ruvector-cluster binary, and '${2-}' is not an executable file"; fi
        compare+=(--compare "$other") && shift 2
        continue
    fi
    case "${2-}" in '' | *[!0-9,]*) usage >&2 && exit 2 ;; esac
    case "$1" in
        --rounds | --seconds) control+=("$1" "$2") ;;
        --minutes) steady+=("$1" "$2") ;;
        --shards) scale+=("$1" "$2") ;;
        --migrations | --vectors | --load) migration+=("$1" "$2") ;;
        *) usage >&2 && exit 2 ;;
    esac
    shift 2
done

need_toolchain
wants() { [ "$part" = all ] || [ "$part" = "$1" ]; }
packages=(-p ruvector-cluster)
if [ "$part" != migration ]; then packages+=(-p ruvector-cluster-bench-control); fi
if wants writes || wants reads || wants failover; then command -v etcd >/dev/null || apt_install etcd-server; fi
if wants migration; then packages+=(-p vector-node -p ruvector-cluster-bench-migration); fi
say "building in release (minutes the first time)"
cargo build --release --locked "${packages[@]}"
bin="${CARGO_TARGET_DIR:-target}/release"

begin_work bench
status=0
# run PROGRAM ARGUMENT...: a later part runs also where an earlier one failed, and finds nothing of it.
run() {
    find "$work" -mindepth 1 -maxdepth 1 -type d -exec rm -rf {} +
    run_program "$bin/$1" "${@:2}" --bin-dir "$bin" --work-dir "$work" || status=$?
}

if wants writes; then run bench-control writes ${control[@]+"${control[@]}"} ${compare[@]+"${compare[@]}"}; fi
for each in reads failover tls; do
    if wants "$each"; then run bench-control "$each" ${control[@]+"${control[@]}"}; fi
done
if wants steady; then run bench-control steady ${steady[@]+"${steady[@]}"}; fi
if wants scale; then run bench-control scale ${scale[@]+"${scale[@]}"}; fi
if wants migration; then
    run bench-migration ${migration[@]+"${migration[@]}"}
    say "what a route by the cached map costs (builds the first time)"
    cargo bench --locked -p ruvector-cluster-client --bench route -- --table || status=$?
fi
exit "$status"
