#!/usr/bin/env bash
# Builds the Debian package in target/debian, and prints its path on the last line.
#   scripts/deb.sh                                   builds release binaries first
#   scripts/deb.sh BIN_DIR [CARGO_DEB_OPTION...]     packages the binaries in BIN_DIR
# Installs cargo-deb below target/.
set -euo pipefail
bin=${1:+$(realpath -m -- "$1")}
cd "$(dirname "$0")/.."
. scripts/toolchain.sh
need_toolchain
use_profile release
target=$(realpath -m "${CARGO_TARGET_DIR:-target}")
programs=(ruvector-cluster vector-node ruvector-sidecar)

if [ -z "$bin" ]; then
    # Without the flags of .cargo/config.toml.
    RUSTFLAGS=${RUSTFLAGS-} cargo build --release --locked "${programs[@]/#/--package=}"
    bin=$target/release
fi
for program in "${programs[@]}"; do [ -x "$bin/$program" ] || fail "$bin lacks $program"; done

command -v dpkg-shlibdeps >/dev/null || apt_install dpkg-dev
version=3.8.0 cargo_deb=$target/deploy/bin/cargo-deb
if [ "$("$cargo_deb" --version 2>/dev/null)" != "cargo-deb $version" ]; then
    say "installing cargo-deb $version"
    # Unoptimized, since the system's xz does the heavy work.
    CARGO_PROFILE_DEV_DEBUG=false nice cargo install --quiet --locked --debug --no-default-features \
        --root "$target/deploy" "cargo-deb@$version"
fi

# cargo-deb takes built files from a target directory only, so stage them in a temporary one.
stage=$(mktemp -d)
trap 'rm -rf "$stage"' EXIT
mkdir -p "$stage/release" "$target/debian"
for program in "${programs[@]}"; do
    # Keep the symbols, for backtraces and profiles.
    strip --strip-debug -o "$stage/release/$program" "$bin/$program"
done
for shell in bash zsh fish; do "$bin/ruvector-cluster" completion "$shell" >"$stage/release/completion.$shell"; done

output=(--output "$target/debian/")
case " ${*:2}" in *" --output"* | *" -o"*) output=() ;; esac
CARGO_TARGET_DIR=$stage "$cargo_deb" -p ruvector-cluster --no-build --no-strip --compress-system "${output[@]}" "${@:2}"
