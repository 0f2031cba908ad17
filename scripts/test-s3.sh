#!/usr/bin/env bash
# Tests backups to S3 with the binaries in BIN_DIR, against SeaweedFS on loopback. Includes the drill of docs/operating/backups.md,
# which uses the manual's ports.
#   scripts/test-s3.sh BIN_DIR [UNITTEST_OPTION...]     such as: scripts/test-s3.sh target/debug -k https
# Unless `weed` is on the PATH, micromamba installs it from conda-forge below target/.
set -euo pipefail
bin=${1:+$(realpath -m -- "$1")}
cd "$(dirname "$0")/.."
. scripts/toolchain.sh
. scripts/local-nodes.sh
[ -n "$bin" ] && [ "$1" != --help ] || fail "usage: scripts/test-s3.sh BIN_DIR [UNITTEST_OPTION...]"
for name in ruvector-cluster vector-node ruvector-sidecar; do [ -x "$bin/$name" ] || fail "$bin lacks $name"; done
need_python 11
for tool in curl jq openssl; do command -v $tool >/dev/null || apt_install $tool; done

tools=$(realpath -m "${CARGO_TARGET_DIR:-target}/s3")
PATH=$PATH:$tools/seaweedfs/bin
if ! command -v weed >/dev/null; then
    command -v micromamba >/dev/null || fail "please install micromamba, or put SeaweedFS's weed on the PATH"
    say "installing SeaweedFS in $tools"
    # An interrupted installation leaves a directory that micromamba refuses.
    rm -rf "$tools/seaweedfs"
    micromamba create --yes --quiet --root-prefix "$tools/cache" --prefix "$tools/seaweedfs" --override-channels \
        --channel conda-forge seaweedfs=4.18 || fail "could not install SeaweedFS"
fi

export RUVECTOR_CLUSTER_BIN=$bin PYTHONDONTWRITEBYTECODE=1
export PYTHONPATH=$PWD/tests/sidecar:$PWD/clients/python/tests:$PWD/clients/python/src
begin_work s3
# The tests remove their own files, so there are no logs to keep.
status=0
run_program python3 -m unittest discover -v -s tests/s3 "${@:2}" || fail "the tests failed"
say "== S3: passed in $SECONDS s"
