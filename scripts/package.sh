#!/usr/bin/env bash
# Packages the public crates, unpacks them, builds the control node from the unpacked sources, and starts it.
#   scripts/package.sh --no-build    only creates the packages
set -euo pipefail
cd "$(dirname "$0")/.."
. scripts/toolchain.sh
. scripts/local-nodes.sh

builds=yes
case "${1:-}" in
    "") ;;
    --no-build) builds="" ;;
    *) sed -n '2,/^set /{/^# /s/^# //p}' "$0"; [ "$1" = --help ] && exit 0; exit 2 ;;
esac
need_toolchain
use_profile dev

begin_work package
target=$(realpath -m "${CARGO_TARGET_DIR:-target}")
crates=(ruvector-cluster ruvector-cluster-{client,data-node,mutants,process,protocol,raft,security,storage})
# --quiet hides a warning for each test that a package omits.
cargo package --quiet --locked --no-verify --allow-dirty "${crates[@]/#/--package=}" --target-dir "$work/target"
if [ -z "$builds" ]; then status=0; exit 0; fi

# Each package sees only the other packages, as it would in a registry, and not the rest of the workspace.
mkdir "$work/.cargo"
echo '[patch.crates-io]' >"$work/.cargo/config.toml"
for package in "$work"/target/package/*.crate; do
    tar -xzf "$package" -C "$work"
    folder=$(basename "$package" .crate)
    echo "${folder%-*} = { path = \"$folder\" }" >>"$work/.cargo/config.toml"
done
say "building the control node from its package"
# --quiet hides warnings about profiles that name dependencies that the control node doesn't have.
(cd "$work"/ruvector-cluster-[0-9]* && cargo build --quiet --target-dir "$target")

"$target/debug/ruvector-cluster" dev --listen 127.0.0.1:0 --data-dir "$work/dev" >"$work/url" 2>"$work/dev.log" &
node=$!
echo "$node" >"$work/pids"
until curl -fs -o /dev/null "$(cat "$work/url")/readyz"; do
    kill -0 "$node" 2>/dev/null || { tail "$work/dev.log" >&2; fail "the control node exited"; }
    sleep 0.1
done
say "the control node is ready"
status=0
