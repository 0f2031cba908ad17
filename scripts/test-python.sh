#!/usr/bin/env bash
# Tests the Python client, installed with pip into a fresh virtual environment, against real clusters. The binaries come from the
# directory in RUVECTOR_CLUSTER_BIN, or else from target/optimized, where they are built if they are missing.
# Arguments are passed to unittest: scripts/test-python.sh -v -k Hashing
set -euo pipefail
cd "$(dirname "$0")/.."
. scripts/toolchain.sh

need_python
bin="${RUVECTOR_CLUSTER_BIN:-$profile_dir}"
if [ ! -x "$bin/ruvector-cluster" ] || [ ! -x "$bin/data-node" ] || [ ! -x "$bin/vector-node" ]; then
    if [ -n "${RUVECTOR_CLUSTER_BIN:-}" ]; then fail "$bin lacks ruvector-cluster, data-node or vector-node"; fi
    build_programs ruvector-cluster data-node vector-node
fi
RUVECTOR_CLUSTER_BIN=$(cd "$bin" && pwd)
export RUVECTOR_CLUSTER_BIN

work=$(mktemp -d "${TMPDIR:-/tmp}/ruvector-python.XXXXXX")
trap 'rm -rf "$work"' EXIT
trap 'exit 130' INT TERM HUP
# Keep bytecode and setuptools' build files out of the source tree.
export PYTHONPYCACHEPREFIX="$work/pycache"
cp -R clients/python "$work/source"
say "== install: clients/python, in a virtual environment"
python3 -m venv "$work/venv"
python="$work/venv/bin/python"
# The tests import only a small part of the dependencies, so compiling them all would waste time.
"$python" -m pip install --quiet --disable-pip-version-check --no-compile "$work/source[test]"
"$python" - "$work/venv" <<'END' || fail "the installed package is incomplete"
import pathlib, sys
import ruvector_cluster
folder = pathlib.Path(ruvector_cluster.__file__).parent
sys.exit(not (folder.is_relative_to(pathlib.Path(sys.argv[1])) and (folder / "py.typed").exists()))
END
"$python" -W error -m compileall -q -f clients/python || fail "a file does not compile"
say "== tests, with the binaries of $RUVECTOR_CLUSTER_BIN"
"$python" -X dev -W error::ResourceWarning -m unittest discover -s clients/python/tests -t clients/python/tests "$@" ||
    fail "the tests failed"
say "== python: passed in $SECONDS s"
