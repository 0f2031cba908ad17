#!/usr/bin/env bash
# Tests upgrades from each release: its stored data must open, and no request may fail or stall during a rolling upgrade.
#   scripts/test-upgrade.sh RELEASES [TEST...]
# RELEASES has a directory for each release, with ruvector-cluster.xz, vector-node.xz and stored*.tar.xz (CONTRIBUTING.md, "Release").
# Each is named after its commit, from which the release's clients are built.
# The test limits request latency, so run it on an idle machine.
set -euo pipefail
releases=${1:+$(realpath -m -- "$1")}
cd "$(dirname "$0")/.."
. scripts/toolchain.sh
. scripts/local-nodes.sh
[ -d "$releases" ] || fail "usage: scripts/test-upgrade.sh RELEASES [TEST...]"
need_toolchain
need_python
command -v xz >/dev/null || apt_install xz-utils

begin_work upgrade
commits=()
for release in "$releases"/*/; do
    commits+=("$(basename "$release")")
    unpacked=$work/$(basename "$release")
    mkdir "$unpacked"
    for name in ruvector-cluster vector-node; do
        xz -dc "$release/$name.xz" >"$unpacked/$name"
        chmod +x "$unpacked/$name"
    done
    for archive in "$release"/stored*.tar.xz; do
        stored=$unpacked/$(basename "$archive" .tar.xz)
        mkdir "$stored"
        tar -xJf "$archive" -C "$stored"
    done
done
export RUVECTOR_CLUSTER_TEST_RELEASES=$work

# In a shallow clone, the test of the clients reports that it was skipped.
if git rev-list --quiet --no-walk "${commits[@]}" -- 2>/dev/null; then
    scripts/released-clients.sh "${commits[@]}"
    RUVECTOR_CLUSTER_TEST_CLIENTS=$(realpath -m "${CARGO_TARGET_DIR:-target}")/released
    export RUVECTOR_CLUSTER_TEST_CLIENTS
fi

build_programs vector-node
upgrade_tests() { run_program cargo test --locked --test exclusive -- --skip overload:: "$@"; }
if [ $# -gt 1 ]; then
    upgrade_tests --test-threads 1 --nocapture "${@:2}"
else
    # Only the rolling upgrades limit latency.
    upgrade_tests --test-threads 3 --skip rolling::
    upgrade_tests --test-threads 1 --nocapture rolling::
fi
status=0
