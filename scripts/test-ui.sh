#!/usr/bin/env bash
# The dashboard's checks: eslint, tsc, and tests in Chromium against real clusters of the binaries in BIN_DIR.
#
#   scripts/test-ui.sh BIN_DIR [NAME...]    NAME runs tests/ui/NAME.test.js alone
#   scripts/test-ui.sh --lint               only eslint and tsc
#
#   UI_FROM_DISK=1   serves the page from src/ui instead of the binary, so that a change needs no build
#   UI_SHOTS=DIR     writes screenshots there: dark and light, wide and narrow
#   UI_FULL_SIZE=1   runs `large` with 1,000 nodes and 100,000 shards; use optimized binaries
#   CHROMIUM=FILE    the browser, if it is not `chromium` on PATH
set -euo pipefail
root=$(cd "$(dirname "$0")/.." && pwd)
. "$root/scripts/toolchain.sh"

[ $# -ge 1 ] || fail "usage: scripts/test-ui.sh BIN_DIR [NAME...]"
if [ "$1" != --lint ]; then
    if [ ! -x "$1/ruvector-cluster" ] || [ ! -x "$1/vector-node" ]; then fail "$1 lacks ruvector-cluster or vector-node"; fi
    RUVECTOR_CLUSTER_BIN=$(cd "$1" && pwd)
fi
if [ -n "${UI_SHOTS:-}" ]; then UI_SHOTS=$(realpath -m "$UI_SHOTS"); fi
cd "$root"

PATH="$PATH:/usr/sbin"
need_node

tools=$(realpath -m "${CARGO_TARGET_DIR:-target}/ui")
mkdir -p "$tools"
if ! cmp -s tests/ui/package.json "$tools/node_modules/.installed"; then
    say "== install: the tools of tests/ui/package.json"
    cp tests/ui/package.json "$tools/"
    npm install --prefix "$tools" --include=dev --no-package-lock --ignore-scripts --no-audit --no-fund --loglevel=error
    cp tests/ui/package.json "$tools/node_modules/.installed"
fi
PATH="$tools/node_modules/.bin:$PATH"

# Node.js looks for packages above the importing file, so the checks run on a copy below the tools.
work=$(mktemp -d "$tools/run.XXXXXX")
trap 'rm -rf "$work"' EXIT
trap 'exit 130' INT TERM HUP
cp -R --parents src/ui tests/ui "$work"
cd "$work"

say "== eslint and tsc"
eslint --config tests/ui/eslint.config.js --max-warnings 0 src/ui tests/ui || fail "eslint found problems"
tsc --allowJs --checkJs --strict --noEmit --skipLibCheck --target es2024 --module nodenext src/ui/*.js || fail "tsc found problems"
[ "$1" != --lint ] || exit 0
shift

command -v nginx >/dev/null || apt_install nginx-light
command -v flock >/dev/null || apt_install util-linux
command -v "${CHROMIUM:-chromium}" >/dev/null || apt_install chromium fonts-liberation fonts-dejavu-core
CHROMIUM=$(command -v "${CHROMIUM:-chromium}")
export CHROMIUM RUVECTOR_CLUSTER_BIN
say "== tests, with the binaries of $RUVECTOR_CLUSTER_BIN"
files=()
for name in "$@"; do files+=("tests/ui/$name.test.js"); done
if [ $# = 0 ]; then files=(tests/ui/*.test.js); fi
node --test --test-concurrency=1 --test-reporter=spec "${files[@]}" || fail "the tests failed"
say "== dashboard: passed in $SECONDS s"
