#!/usr/bin/env bash
# Runs the last release's binaries and clients beside this build. No request may fail or stall during a rolling upgrade.
#   scripts/test-upgrade.sh RELEASES [TEST...]
# RELEASES/COMMIT has the release's binaries. `scripts/released-binaries.sh RELEASES` builds them.
# The release's clients are built from the git history.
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

commit=$(last_release)
[ -d "$releases/$commit" ] || fail "$releases lacks the release $commit: run scripts/released-binaries.sh $releases"

begin_work upgrade
mkdir "$work/$commit"
for program in ruvector-cluster vector-node ruvector-sidecar; do
    xz -dc "$releases/$commit/$program.xz" >"$work/$commit/$program"
    chmod +x "$work/$commit/$program"
done
export RUVECTOR_CLUSTER_TEST_RELEASE=$work/$commit

# In a shallow clone, the test of the clients reports that it was skipped.
if git cat-file -e "$commit^{commit}" 2>/dev/null; then
    scripts/released-clients.sh
    RUVECTOR_CLUSTER_TEST_CLIENTS=$(realpath -m "${CARGO_TARGET_DIR:-target}")/released/$commit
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
