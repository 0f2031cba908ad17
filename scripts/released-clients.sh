#!/usr/bin/env bash
# Takes the clients of releases from the git history, for scripts/test-upgrade.sh.
#   scripts/released-clients.sh COMMIT...
# target/released/COMMIT gets the release's source, with its Python client, and `routing`: verify/released/src/routing.rs, built with
# the release's Rust client. ed5a948, which has collections but no partitions, also gets `partitioned`.
#
# The programs are examples in a copy of this workspace. Cargo therefore selects the same features as for the tests, and reuses almost
# all of their dependencies.
set -euo pipefail
cd "$(dirname "$0")/.."
. scripts/toolchain.sh
[ $# -ge 1 ] || fail "usage: scripts/released-clients.sh COMMIT..."
need_toolchain
target=$(realpath -m "${CARGO_TARGET_DIR:-target}")
out=$target/released
workspace=$out/workspace

# A release never changes, so its programs are built again only if they or this script have changed.
inputs=$(cat scripts/released-clients.sh verify/released/src/{routing,partitioned}.rs | sha256sum)
missing=()
for commit in "$@"; do
    [ "$(cat "$out/$commit/built" 2>/dev/null)" = "$inputs" ] || missing+=("$commit")
done
[ ${#missing[@]} != 0 ] || exit 0
set -- "${missing[@]}"

mkdir -p "$workspace"
ln -sf "$PWD"/{bench,clients,crates,examples,raft,src,storage,tests,verify} "$workspace/"
cp Cargo.lock "$workspace/"
sed "s/^members = \[/&$(printf '"%s", ' "$@")/" Cargo.toml >"$workspace/Cargo.toml"
# The packages that have to be compiled. Their speed doesn't matter here.
unoptimized=(ruvector-cluster-{client,protocol,security} "${@/#/routing-}")
# Only this release needs another feature of rustls.
if [[ " $* " = *" 443464f "* ]]; then unoptimized+=(rustls tokio-rustls); fi
for package in "${unoptimized[@]}"; do
    printf '[profile.%s.package.%s]\nopt-level = 0\ncodegen-units = 16\n' "$profile" "$package"
done >>"$workspace/Cargo.toml"

for commit in "$@"; do
    mkdir -p "$out/$commit" "$workspace/$commit"
    git archive "$commit" | tar -x -C "$out/$commit"
    # Releases may have the same version, but the packages in one lock file must differ.
    git show "$commit:Cargo.toml" | sed "s/^\(version = \".*\)\"/\1+$commit\"/" >"$out/$commit/Cargo.toml"
    client=clients/rust
    [ -d "$out/$commit/$client" ] || client=client
    cat >"$workspace/$commit/Cargo.toml" <<END
[package]
name = "routing-$commit"
edition = "2024"

[[example]]
name = "routing-$commit"
path = "$PWD/verify/released/src/routing.rs"

[dependencies]
ruvector-cluster-client = { path = "../../$commit/$client", default-features = false }
reqwest.workspace = true
serde_json.workspace = true
tokio.workspace = true
tokio-util.workspace = true

[lints.rust]
deprecated = "allow"
END
    [ "$commit" != ed5a948 ] || cat >>"$workspace/$commit/Cargo.toml" <<END

[[example]]
name = "routing-$commit-partitioned"
path = "$PWD/verify/released/src/partitioned.rs"
END
done

CARGO_INCREMENTAL=0 cargo build --quiet --profile "$profile" --manifest-path "$workspace/Cargo.toml" \
    --target-dir "$target" --workspace --example 'routing-*'
for commit in "$@"; do
    cp "$profile_dir/examples/routing-$commit" "$out/$commit/routing"
    [ "$commit" != ed5a948 ] || cp "$profile_dir/examples/routing-$commit-partitioned" "$out/$commit/partitioned"
    say "$inputs" >"$out/$commit/built"
done
