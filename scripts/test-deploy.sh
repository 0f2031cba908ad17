#!/usr/bin/env bash
# Tests deploy/ with the binaries in BIN_DIR, against the real Prometheus, nginx, Chromium, dpkg and systemd-analyze.
#   scripts/test-deploy.sh BIN_DIR [UNITTEST_OPTION...]     such as: scripts/test-deploy.sh target/debug -k nginx
# Without root, tests that need it are skipped with a note. The package is only installed into a temporary directory.
set -euo pipefail
bin=${1:+$(realpath -m -- "$1")}
cd "$(dirname "$0")/.."
. scripts/toolchain.sh
[ -n "$bin" ] || fail "usage: scripts/test-deploy.sh BIN_DIR"
for program in ruvector-cluster vector-node ruvector-sidecar; do [ -x "$bin/$program" ] || fail "$bin lacks $program"; done
need_toolchain
need_python
tools=$(realpath -m "${CARGO_TARGET_DIR:-target}/deploy")
PATH=$PATH:/usr/sbin:/sbin:$tools/usr/bin:$tools/usr/sbin
mkdir -p "$tools"

missing=()
for need in systemd-analyze:systemd ip:iproute2 openssl:openssl chromium:chromium certutil:libnss3-tools zsh:zsh fish:fish; do
    command -v "${need%:*}" >/dev/null || missing+=("${need#*:}")
done
[ ${#missing[@]} = 0 ] || apt_install "${missing[@]}"

# unpack PACKAGE: extracts it below target/, since installing a server's package would enable and start its service.
unpack() (
    command -v apt-get >/dev/null || fail "please install: $1"
    say "unpacking $1 in $tools"
    cd "$tools"
    # apt_install without a package refreshes the lists.
    apt-get download -qq "$1" 2>/dev/null || { apt_install >/dev/null && apt-get download -qq "$1"; }
    dpkg-deb --extract "$1"_*.deb .
    rm "$1"_*.deb
)
for server in prometheus promtool nginx; do
    if ! command -v "$server" >/dev/null; then unpack "$server"; fi
done

[ -x "$tools/venv/bin/python" ] || python3 -m venv "$tools/venv"
"$tools/venv/bin/python" -m pip install --quiet --disable-pip-version-check 'kubernetes-validate>=1.31,<1.38' 'PyYAML<7'

RUVECTOR_CLUSTER_BIN=$bin PYTHONDONTWRITEBYTECODE=1 \
    "$tools/venv/bin/python" -m unittest discover -v -s tests/deploy "${@:2}" || fail "the tests failed"
say "== deploy: passed in $SECONDS s"
