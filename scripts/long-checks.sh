#!/usr/bin/env bash
# Chooses the long checks of `scripts/test.sh --ci`. Reads the changed paths, one a line, and prints the checks that are left out.
#   git diff --name-only main | scripts/long-checks.sh [--fewest] SEED
# A group runs its number of checks: first those that a path concerns, and then others, both in an order that SEED chooses.
# With --fewest, it runs only one.
set -euo pipefail
cd "$(dirname "$0")/.."
. scripts/chaos-kinds.sh
fewest=""
if [ "${1-}" = --fewest ]; then fewest=yes && shift; fi
[[ $# = 1 && $1 =~ ^(0|[1-9][0-9]{0,17})$ ]] || { sed -n '2,/^set /s/^# //p' scripts/long-checks.sh >&2 && exit 2; }
seed=$1 changed=$(cat)

# group NUMBER CHECK=PATTERN...: the pattern is an extended regular expression for the paths that the check concerns.
group() {
    local count=$1 checks=("${@:2}") concerned=() others=() check at
    for ((at = 0; at < ${#checks[@]}; at++)); do
        check=${checks[(seed + at) % ${#checks[@]}]}
        if grep -qE "${check#*=}" <<<"$changed"; then concerned+=("${check%%=*}"); else others+=("${check%%=*}"); fi
    done
    if [ -n "$fewest" ]; then count=1; fi
    checks=("${concerned[@]}" "${others[@]}")
    printf '%s\n' "${checks[@]:count}"
}

read_chaos_kinds "$seed"
kinds=()
for kind in "${chaos_kinds[@]}"; do
    if [ "${chaos_lane[$kind]}" != - ]; then kinds+=("$kind=${chaos_paths[$kind]}"); fi
done
group 2 "${kinds[@]}"

data=^crates/data-node/src
group 1 \
    "simulation=^(raft|storage|verify/simulation)/|^src/(driver|engine/(coordinator|liveness|metadata|placement))|$data/(agent|copies)" \
    "attached simulation=^crates/sidecar/src/attach|^(src/engine|verify/simulation)/.*attached" \
    "migrations=^src/engine/(migration|metadata/apply/migrations)" \
    "model=^verify/model/|$data/replica|^src/engine/metadata/apply/(migrations|reports|shards|splits)"
group 1 \
    "demo=^(verify/demo/|scripts/demo)" \
    "openapi=^(tests/openapi/|src/api/(openapi|routes)|crates/protocol/src/wire)" \
    "dashboard=^(src|tests)/ui/" \
    "deploy=^((tests/)?deploy/|scripts/trial-ca)" \
    "systemd=^(deploy/(debian|systemd)|tests/systemd|src/restore|docs/operating/(company-ca|deploy|lost-quorum|rolling|systemd|upgrading))" \
    "default rustls=^(verify/interop/|crates/security/(Cargo|src/provider))" \
    "ruvector=^examples/sidecar/ruvector/" \
    "S3=^(tests/s3/|crates/backup/src/store/s3)"
