#!/usr/bin/env bash
# Tests upgrades from each release: its stored data must open, and no request may fail or stall during a rolling upgrade.
#   scripts/test-upgrade.sh [--sample SEED] RELEASES [TEST...]
# RELEASES has a directory for each release, with its binaries and stored*.tar.xz (CONTRIBUTING.md, "Release").
# Each is named after its commit, from which the release's clients are built.
# --sample opens the stored data of all releases too, but runs the binaries and clients of only two: the newest, and an
# older one that the number SEED chooses.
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

# Oldest first.
mapfile -t commits < <(sed -n '/^const RELEASES/,/^$/p' tests/upgrade.rs | grep -oE '[0-9a-f]{7,}')
for commit in "${commits[@]}"; do
    [ -d "$releases/$commit" ] || fail "$releases lacks the release $commit"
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
for release in "$releases"/*/; do
    unpacked=$work/$(basename "$release")
    mkdir "$unpacked"
    for archive in "$release"/stored*.tar.xz; do
        stored=$unpacked/$(basename "$archive" .tar.xz)
        mkdir "$stored"
        tar -xJf "$archive" -C "$stored"
    done
done
for commit in "${commits[@]}"; do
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
    # The rolling restart involves no release. scripts/test.sh runs it.
    run_program cargo test --locked --profile "$profile" --test exclusive -- \
        --skip overload:: --skip rolling_restart "$@"
}
if [ $# -gt 1 ]; then
    upgrade_tests --test-threads 1 --nocapture "${@:2}"
else
    # Only the rolling upgrades limit latency.
    upgrade_tests --test-threads 3 --skip rolling::
    upgrade_tests --test-threads 1 --nocapture rolling::
fi
status=0
