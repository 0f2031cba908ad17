#!/usr/bin/env bash
# Checks that verify/released/api/unreleased.txt lists exactly the public Rust items that no release has. The next release freezes
# them, so each should be public on purpose. A warning about the documentation of a released crate fails it too.
#   scripts/exports.sh                    fails with the difference
#   scripts/exports.sh --update           rewrites the list
#   scripts/exports.sh --freeze COMMIT    writes verify/released/api/COMMIT.api for a release, and then rewrites the list
# Any further arguments go to `cargo doc`.
set -euo pipefail
cd "$(dirname "$0")/.."
. scripts/toolchain.sh

api=verify/released/api
update=() release=""
case "${1-}" in
    --help) sed -n '2,/^set /s/^# //p' scripts/exports.sh && exit 0 ;;
    --update) update=(--update) && shift ;;
    --freeze)
        [[ ${2-} =~ ^[0-9a-f]{7,40}$ ]] || fail "--freeze takes the hash of the release's commit"
        [ ! -e "$api/$2.api" ] || fail "$api/$2.api exists, and a release never changes"
        update=(--update) release=$2
        shift 2
        ;;
esac
need_toolchain
need_python

json=${CARGO_TARGET_DIR:-target}/doc
rm -f "$json"/*.json
# The whole workspace, so that Cargo selects the features of other builds and reuses their dependencies. The wrapper skips the
# crates that are not released. The flags are not in the wrapper, since Cargo must see that this output differs from HTML.
RUSTDOC=$PWD/verify/released/rustdoc.sh RUSTDOCFLAGS="-D warnings -Z unstable-options --output-format json --document-hidden-items" \
    cargo doc --quiet --locked --profile "$profile" --workspace --no-deps --lib "$@"

export PYTHONDONTWRITEBYTECODE=1
if [ -n "$release" ]; then
    frozen=$(verify/released/freeze.py "$json" "$api"/*.api)
    say "$frozen" >"$api/$release.api"
fi
verify/released/exports.py ${update[@]+"${update[@]}"} "$json" "$api"
