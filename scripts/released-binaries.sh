#!/usr/bin/env bash
# Builds the last release's binaries from the git history, unless DIR has them. scripts/test.sh --full calls it.
#   scripts/released-binaries.sh DIR
# DIR/COMMIT gets ruvector-cluster.xz, vector-node.xz and ruvector-sidecar.xz. That takes minutes.
set -euo pipefail
releases=${1:+$(realpath -m -- "$1")}
cd "$(dirname "$0")/.."
. scripts/toolchain.sh
[[ $# = 1 && $1 != -* ]] || fail "usage: scripts/released-binaries.sh DIR"

commit=$(last_release)
if [ -d "$releases/$commit" ]; then exit 0; fi
git cat-file -e "$commit^{commit}" 2>/dev/null ||
    fail "$releases lacks the release $commit, and so does this clone's history (git fetch --unshallow)"
command -v xz >/dev/null || apt_install xz-utils
programs=(ruvector-cluster vector-node ruvector-sidecar)
say "building the release $commit"
build_revision "$commit" "${programs[@]}"

# The directory gets its name last, so that an interrupted run leaves no part of a release.
partial=$releases/$commit.partial
rm -rf "$partial"
mkdir -p "$partial"
for program in "${programs[@]}"; do
    strip --strip-debug -o "$partial/$program" "$revision_dir/$program"
    xz -0 "$partial/$program"
done
mv "$partial" "$releases/$commit"
