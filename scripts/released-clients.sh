#!/usr/bin/env bash
# Takes the last release's clients from the git history, for scripts/test-upgrade.sh.
#   scripts/released-clients.sh
# target/released/COMMIT gets the release's source, with its Python client, and `routing`: verify/released/src/routing.rs, built with
# the release's Rust client.
#
# The program is an example in a copy of this workspace. Cargo therefore selects the same features as for the tests, and reuses almost
# all of their dependencies.
set -euo pipefail
cd "$(dirname "$0")/.."
. scripts/toolchain.sh
[ $# = 0 ] || fail "usage: scripts/released-clients.sh"
need_toolchain
commit=$(last_release)
target=$(realpath -m "${CARGO_TARGET_DIR:-target}")
source=$target/released/$commit
workspace=$target/released/workspace

# A release never changes, so its program is built again only if that or this script has changed.
inputs=$(cat scripts/released-clients.sh verify/released/src/routing.rs | sha256sum)
if [ "$(cat "$source/built" 2>/dev/null)" = "$inputs" ]; then exit 0; fi

mkdir -p "$source" "$workspace/routing"
git archive "$commit" | tar -x -C "$source"
# The packages in one lock file must differ, also while this build still has the release's version.
git show "$commit:Cargo.toml" | sed "s/^\(version = \".*\)\"/\1+$commit\"/" >"$source/Cargo.toml"

ln -sf "$PWD"/{bench,clients,crates,examples,raft,src,storage,tests,verify} "$workspace/"
cp Cargo.lock "$workspace/"
sed 's/^members = \[/&"routing", /' Cargo.toml >"$workspace/Cargo.toml"
# The packages that have to be compiled. Their speed doesn't matter here.
for package in ruvector-cluster-{client,protocol,security} routing; do
    printf '[profile.%s.package.%s]\nopt-level = 0\ncodegen-units = 16\n' "$profile" "$package"
done >>"$workspace/Cargo.toml"
cat >"$workspace/routing/Cargo.toml" <<END
[package]
name = "routing"
edition = "2024"

[[example]]
name = "routing"
path = "$PWD/verify/released/src/routing.rs"

[dependencies]
ruvector-cluster-client = { path = "../../$commit/clients/rust", default-features = false }
reqwest.workspace = true
serde_json.workspace = true
tokio.workspace = true
tokio-util.workspace = true

[lints.rust]
deprecated = "allow"
END

CARGO_INCREMENTAL=0 cargo build --quiet --profile "$profile" --manifest-path "$workspace/Cargo.toml" \
    --target-dir "$target" --workspace --example routing
cp "$profile_dir/examples/routing" "$source/routing"
say "$inputs" >"$source/built"
