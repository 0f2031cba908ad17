#!/usr/bin/env bash
# Chooses the long checks of `scripts/test.sh --ci`. Reads the changed paths, one a line, and prints the checks that are left out.
#   git diff --name-only main | scripts/long-checks.sh [--fewest] SEED
# A group runs its number of checks: first those that a path concerns, and then others, both in an order that SEED chooses.
# With --fewest, it runs only one.
set -euo pipefail
fewest=""
if [ "${1-}" = --fewest ]; then fewest=yes && shift; fi
[[ $# = 1 && $1 =~ ^(0|[1-9][0-9]{0,17})$ ]] || { sed -n '2,/^set /s/^# //p' "$0" >&2 && exit 2; }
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

data=^crates/data-node/src
group 2 \
    "chaos=^(raft|storage|verify/(chaos|faults))/|^src/(server|state_machine)" \
    "chaos with data=$data/(agent|gateway|replica)|^src/(driver|engine/(coordinator|liveness|migration))" \
    "chaos with TLS=^crates/security/|^src/security" \
    "chaos with collections=^(src|crates)/.*collection" \
    "chaos with attached servers=^(src|crates|verify)/.*(attach|takeover|brought|serving|arrivals)" \
    "chaos with sidecars=^crates/(sidecar|row-file)/" \
    "chaos with tenants=^(src|crates)/.*partition" \
    "chaos with a broken link=$data/peers|^src/engine/liveness/reach" \
    "chaos with a stalled disk=$data/disk|^src/engine/liveness/stalls|^src/engine/coordinator/peer_disks" \
    "chaos with a slow node=^(src|crates)/.*slow_(node|peer)" \
    "chaos with maintenances=^src/.*maintenance" \
    "chaos with a broken collection=^src/engine/(health|node_report)/collections|^src/engine/coordinator/shared_faults" \
    "chaos without control nodes=$data/(control_thread|replica/fencing)" \
    "damaged files=^storage/|$data/(storage|integrity)|^src/engine/coordinator/damage"
group 1 \
    "simulation=^(raft|storage|verify/simulation)/|^src/(driver|engine/(coordinator|liveness|metadata))|$data/agent" \
    "migrations=^src/engine/(migration|metadata/apply/migrations)" \
    "model=^verify/model/|$data/replica|^src/engine/metadata/apply/(migrations|reports|shards|splits)"
group 1 \
    "demo=^(verify/demo/|scripts/demo)" \
    "openapi=^(tests/openapi/|src/api/(openapi|routes)|crates/protocol/src/wire)" \
    "dashboard=^(src|tests)/ui/" \
    "deploy=^(tests/)?deploy/" \
    "systemd=^(deploy/(debian|systemd)|tests/systemd|src/restore|docs/operating/(deploy|lost-quorum|rolling|systemd|upgrading))" \
    "default rustls=^(verify/interop/|crates/security/(Cargo|src/provider))" \
    "ruvector=^examples/sidecar/ruvector/" \
    "S3=^(tests/s3/|crates/backup/src/store/s3)"
