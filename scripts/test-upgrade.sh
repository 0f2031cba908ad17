#!/usr/bin/env bash
# Runs each release's binaries and clients beside this build. No request may fail or stall during a rolling upgrade.
#   scripts/test-upgrade.sh [--sample SEED] RELEASES [TEST...]
# RELEASES has a directory for each release, with its binaries. `scripts/released-binaries.sh RELEASES` builds them.
# Each is named after its commit, from which the release's clients are built.
# --sample runs only two releases: the newest, and an older one that the number SEED chooses.
# The test limits request latency, so run it on an idle machine.
set -euo pipefail
seed=""
if [ "${1-}" = --sample ] && [[ ${2-} =~ ^[0-9]+$ ]]; then seed=$2 && shift 2; fi
releases=${1:+$(realpath -m -- "$1")}
cd "$(dirname "$0")/.."
. scripts/toolchain.sh
. scripts/local-nodes.sh
[ -d "$releases" ] || fail "usage: scripts/test-upgrade.sh [--sample SEED] RELEASES [TEST...]"
need_toolchain
need_python
command -v xz >/dev/null || apt_install xz-utils

mapfile -t commits < <(released_commits)
for commit in "${commits[@]}"; do
    [ -d "$releases/$commit" ] || fail "$releases lacks the release $commit: run scripts/released-binaries.sh $releases"
done
if [ -n "$seed" ]; then
    older=("${commits[@]:0:${#commits[@]}-1}")
    # The mask keeps a seed of 64 bits from being negative.
    chosen=$(((10#$seed & 0xffffffff) % ${#older[@]}))
    commits=("${older[chosen]}" "${commits[-1]}")
    unset "older[chosen]"
    say "left out: rolling upgrades, mixed clusters and clients of the releases ${older[*]}"
fi
export RUVECTOR_CLUSTER_TEST_SAMPLE="${commits[*]}"

begin_work upgrade
for commit in "${commits[@]}"; do
    mkdir "$work/$commit"
    for file in "$releases/$commit"/{ruvector-*,vector-node}.xz; do
        binary=$work/$commit/$(basename "$file" .xz)
        xz -dc "$file" >"$binary"
        chmod +x "$binary"
    done
done
export RUVECTOR_CLUSTER_TEST_RELEASES=$work

# In a shallow clone, the test of the clients reports that it was skipped.
if git rev-list --quiet --no-walk "${commits[@]}" -- 2>/dev/null; then
    scripts/released-clients.sh "${commits[@]}"
    RUVECTOR_CLUSTER_TEST_CLIENTS=$(realpath -m "${CARGO_TARGET_DIR:-target}")/released
    export RUVECTOR_CLUSTER_TEST_CLIENTS
fi

build_programs vector-node ruvector-sidecar
upgrade_tests() {
    run_program cargo test --locked --profile "$profile" --test exclusive -- --skip overload:: --skip rolling_restart "$@"
}
if [ $# -gt 1 ]; then
    upgrade_tests --test-threads 1 --nocapture "${@:2}"
else
    # Only the rolling upgrades limit latency. The stored data needs no release's binaries, so scripts/test.sh opens it.
    upgrade_tests --test-threads 3 --skip rolling:: --skip upgrade::stored
    upgrade_tests --test-threads 1 --nocapture rolling::
fi
status=0
