#!/usr/bin/env bash
# Builds the binaries of the releases that DIR lacks, from the git history. scripts/test.sh --full calls it.
#   scripts/released-binaries.sh DIR [COMMIT...]    by default, all releases
# DIR/COMMIT gets ruvector-cluster.xz, vector-node.xz, and ruvector-sidecar.xz if the release has one. Each release takes minutes.
set -euo pipefail
releases=${1:+$(realpath -m -- "$1")}
cd "$(dirname "$0")/.."
. scripts/toolchain.sh
[[ -n $releases && $1 != -* ]] || fail "usage: scripts/released-binaries.sh DIR [COMMIT...]"
commits=("${@:2}")
if [ $# = 1 ]; then mapfile -t commits < <(released_commits); fi

for commit in "${commits[@]}"; do
    if [ -d "$releases/$commit" ]; then continue; fi
    git cat-file -e "$commit^{commit}" 2>/dev/null ||
        fail "$releases lacks the release $commit, and so does this clone's history (git fetch --unshallow)"
    command -v xz >/dev/null || apt_install xz-utils
    programs=(ruvector-cluster vector-node)
    if git grep -q '^name = "ruvector-sidecar"' "$commit" -- Cargo.lock; then programs+=(ruvector-sidecar); fi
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
done
