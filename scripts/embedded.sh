#!/usr/bin/env bash
# Runs examples/embedded.rs: three processes that embed the library and form one cluster.
# To override the addresses: scripts/embedded.sh 127.0.0.1:7001 127.0.0.1:7002 127.0.0.1:7003
set -euo pipefail
cd "$(dirname "$0")/.."
. scripts/toolchain.sh
. scripts/local-nodes.sh
need_toolchain
use_profile dev

begin_work embedded
ended=0
TMPDIR="$work" run_program cargo run --locked --example embedded -- "$@" || ended=$?
status=$ended
exit "$status"
