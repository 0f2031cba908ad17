#!/usr/bin/env bash
# Checks /openapi.json against a running cluster: the document is valid, a client generated from it works, and schemathesis
# finds no failure. Also checks vector-node's /v1/openapi.json against its routes and its responses.
# Usage: scripts/test-openapi.sh BIN_DIR [SCHEMATHESIS_OPTION]...
set -euo pipefail
cd "$(dirname "$0")/.."
. scripts/toolchain.sh
. scripts/local-nodes.sh
[ $# -ge 1 ] || fail "usage: scripts/test-openapi.sh BIN_DIR [SCHEMATHESIS_OPTION]..."
need_python 11

tools="${CARGO_TARGET_DIR:-target}/openapi"
[ -x "$tools/bin/python" ] || python3 -m venv "$tools"
# The versions are pinned, since other versions generate different requests.
"$tools/bin/python" -m pip install --quiet --disable-pip-version-check \
    schemathesis==4.32.5 hypothesis==6.179.0 openapi-spec-validator==0.9.0 openapi-python-client==0.29.1 jsonschema==4.26.0

begin_work openapi
PATH="$(cd "$tools/bin" && pwd):$PATH" RUVECTOR_CLUSTER_BIN=$(cd "$1" && pwd)
export RUVECTOR_CLUSTER_BIN PYTHONPATH="$PWD/clients/python/tests:$PWD/clients/python/src" PYTHONDONTWRITEBYTECODE=1
run_program python tests/openapi/check.py "$work" "${@:2}"
status=0
