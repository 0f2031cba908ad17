#!/usr/bin/env bash
# Builds the release binaries and benchmarks them on this machine. Installs missing tools, including etcd for comparison.
# Runs all benchmarks unless one is named:
#   scripts/bench.sh writes       label updates on 1,000 data nodes from 1, 64 and 256 clients, compared with etcd's gRPC puts
#   scripts/bench.sh reads        stale and linearizable shard lookups from 64 clients, compared with etcd and a bare axum handler
#   scripts/bench.sh failover     write downtime over 20 leader kills (compared with etcd) and 20 leadership transfers
#   scripts/bench.sh tls          writes, reads and failover, with and without TLS and tokens
#   scripts/bench.sh steady       10 minutes of full write load; exits with 1 on an election or a failed request
#   scripts/bench.sh scale        memory, follower catch-up, snapshots, the shard map and 5,000 watchers as the shard count grows
#   scripts/bench.sh migration    moves primaries under load; exits with 1 on a failed request, or on lost, stale or duplicated data
#   scripts/bench.sh routing      key routing with a cached map of 1,000,000 shards
#   scripts/bench.sh planner      the time and quality of plans, and the placement strategies
# Options:
#   --rounds N, --seconds N       the number of rounds, and the duration of each load (writes, reads, tls)
#   --compare FILE                also measures another build's ruvector-cluster binary in the same run; may be repeated (writes)
#   --minutes N                   the duration of the load (steady)
#   --shards N,...                the shard counts, by default 10000,100000,1000000 (scale)
#   --migrations N, --vectors N   the number of migrations, and of vectors per shard (migration)
#   --load PERCENT                the request rate, as a percentage of the measured maximum throughput (migration)
set -euo pipefail
started_in=$PWD
cd "$(dirname "$0")/.."
. scripts/toolchain.sh
. scripts/local-nodes.sh

usage() { sed -n '2,19s/^# \{0,1\}//p' scripts/bench.sh; }

part=all
case "${1-}" in
    writes | reads | failover | tls | steady | scale | migration | routing | planner) part=$1 && shift ;;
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
if wants writes || wants reads || wants failover; then command -v etcd >/dev/null || apt_install etcd-server; fi
say "building the release binaries (the first build takes several minutes)"
# Always the same packages, since another selection would enable other features and rebuild the dependencies.
cargo build --release --locked -p ruvector-cluster -p vector-node --package=ruvector-cluster-bench-{control,micro,migration}
bin="${CARGO_TARGET_DIR:-target}/release"

begin_work bench
status=0
# run PROGRAM ARGUMENT...: removes the previous benchmark's data, then runs one. A failure sets the exit status, but later ones still run.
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
if wants migration; then run bench-migration ${migration[@]+"${migration[@]}"}; fi
if wants routing; then "$bin/bench-route" || status=$?; fi
if wants planner; then
    "$bin/bench-placement" --large || status=$?
    "$bin/bench-placement" --strategies || status=$?
fi
exit "$status"
