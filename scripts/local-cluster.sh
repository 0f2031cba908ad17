#!/usr/bin/env bash
# Starts three control nodes on loopback for experiments: http://127.0.0.1:7001 to 7003. Ctrl-C stops them and deletes their files.
# Arguments are passed to each node: scripts/local-cluster.sh --num-shards 256
set -euo pipefail
cd "$(dirname "$0")/.."
. scripts/toolchain.sh
. scripts/local-nodes.sh

use_profile dev
build_programs ruvector-cluster
bin=$built/ruvector-cluster
begin_work local

for n in 1 2 3; do
    "$bin" server --node-id "n$n" --listen "127.0.0.1:700$n" --data-dir "$work/n$n" \
        --seeds 127.0.0.1:7001,127.0.0.1:7002,127.0.0.1:7003 "$@" >"$work/n$n.log" 2>&1 &
    echo $! >>"$work/pids"
done
say "control nodes: http://127.0.0.1:7001 http://127.0.0.1:7002 http://127.0.0.1:7003 (logs in $work; Ctrl-C stops them)"
wait -n || true
tail -n 5 "$work"/*.log >&2
fail "a control node exited"
