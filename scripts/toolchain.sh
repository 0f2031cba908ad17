# Sourced by the other scripts: ensures that cargo, a linker, the named rustup components and Python are installed, and builds.

say() { printf '%s\n' "$*"; }
fail() { printf 'error: %s\n' "$*" >&2; exit 1; }

# apt_install PACKAGE...: installs the packages with apt-get, or asks the user to install them if there is no apt-get.
apt_install() {
    local sudo=""
    if [ "$(id -u)" != 0 ]; then sudo="sudo -n"; fi
    if ! command -v apt-get >/dev/null; then fail "please install: $*"; fi
    say "installing $*"
    $sudo apt-get update -qq && $sudo apt-get install -y -qq --no-install-recommends "$@" >/dev/null ||
        fail "could not install: $*"
}

# need_toolchain COMPONENT...: cargo, the C and C++ compilers, and rustup components such as clippy.
# shellcheck disable=SC2120
need_toolchain() {
    if ! command -v cargo >/dev/null && [ -x "$HOME/.cargo/bin/cargo" ]; then PATH="$HOME/.cargo/bin:$PATH"; fi
    command -v cc >/dev/null && command -v c++ >/dev/null || apt_install g++ libc6-dev
    if ! command -v cargo >/dev/null; then
        command -v curl >/dev/null || apt_install curl ca-certificates
        say "installing Rust with rustup"
        curl --proto '=https' --tlsv1.2 -sSf https://sh.rustup.rs | sh -s -- -y --profile minimal >/dev/null ||
            fail "could not install Rust: see https://rustup.rs"
        PATH="$HOME/.cargo/bin:$PATH"
    fi
    export PATH
    local component
    for component in "$@"; do
        cargo "$component" --version >/dev/null 2>&1 || rustup component add "${component/fmt/rustfmt}" ||
            fail "cargo $component is missing, and rustup could not add it"
    done
}

# Cargo rebuilds the project's crates when the wrapper's path changes, so all scripts must spell it the same.
rustc_wrapper=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd -P)/.cargo/rustc-wrapper

# use_profile NAME: selects Cargo's profile, also for the scripts that this one calls. Sets $profile, and $profile_dir to the
# directory of its binaries. A script that builds with another profile than $profile must call it first.
use_profile() {
    export BUILD_PROFILE=$1
    profile=$1 profile_dir=${CARGO_TARGET_DIR:-target}/${1/#dev/debug}
    # Cargo has no setting for the wrapper of one profile.
    unset CARGO_BUILD_RUSTC_WORKSPACE_WRAPPER
    if [ "$1" = optimized ]; then export CARGO_BUILD_RUSTC_WORKSPACE_WRAPPER=$rustc_wrapper; fi
}
use_profile "${BUILD_PROFILE:-optimized}"

# build_programs NAME...: builds these binaries as the tests do, and sets $built to their directory.
build_programs() {
    need_toolchain
    # Cargo enables the tests' dependency features only if it builds a test. verify/local/tests/scripts.rs is a small one.
    cargo build --locked --profile "$profile" --workspace --test scripts "${@/#/--bin=}" || fail "the build failed"
    # shellcheck disable=SC2034
    built=$(realpath -m "$profile_dir")
}

# build_revision REVISION PACKAGE...: builds the packages' binaries from the git history, and sets $revision_dir to their directory.
build_revision() {
    local source target code=0
    need_toolchain
    git cat-file -e "$1^{commit}" 2>/dev/null || fail "there is no revision $1"
    # All revisions share this directory, and so their compiled dependencies.
    target=$(realpath -m "${CARGO_TARGET_DIR:-target}/revisions")
    source=$(mktemp -d)
    # With the commit's times, Cargo would take the last revision's build of a package for this one's.
    git archive "$1" | tar -x --touch -C "$source"
    shift
    (cd "$source" &&
        CARGO_INCREMENTAL=0 cargo build --quiet --locked --target-dir "$target" --profile "$profile" "${@/#/--package=}") || code=$?
    rm -rf "$source"
    [ $code = 0 ] || fail "the revision does not build"
    # shellcheck disable=SC2034
    revision_dir=$target/${profile/#dev/debug}
}

# last_release: prints the commit of the last release.
last_release() { sed -n '/^const RELEASES/,/^$/p' tests/upgrade.rs | grep -oE '[0-9a-f]{7,}' | tail -n 1; }

# need_python [MINOR]: Python 3.MINOR or newer, by default 3.9, that can create virtual environments.
# shellcheck disable=SC2120
need_python() {
    local has="import sys, venv, ensurepip; sys.exit(sys.version_info < (3, ${1:-9}))"
    python3 -c "$has" 2>/dev/null || apt_install python3 python3-venv
    python3 -c "$has" || fail "python3 is older than 3.${1:-9}, or cannot create virtual environments"
}

# need_node: Node.js 26 or newer, with npm. It installs nothing, since Debian's packages are older.
need_node() {
    local major
    major=$(node -p 'parseInt(process.versions.node)' 2>/dev/null) || major=0
    if [ "$major" -lt 26 ] || ! command -v npm >/dev/null; then
        fail "please install Node.js 26 or newer, with npm: see https://nodejs.org/en/download"
    fi
}
