#!/usr/bin/env bash
# Runs deterministic, seeded simulations of whole clusters under faults (verify/README.md).
#   scripts/simulate.sh --seeds N       runs the regression seeds and N new ones
#   scripts/simulate.sh --minutes M     the same, for M minutes
#   scripts/simulate.sh --seed S        runs one seed twice, and lists all violations (--print: also each event)
#   scripts/simulate.sh --table         tests each migration phase with each fault, as a Markdown table (subset: --only TEXT, --every N)
#   scripts/simulate.sh --model [...]   explores the protocol with the model checker (verify/README.md)
#   scripts/simulate.sh --mutants       runs the model checker against the mutants, then the simulation against those left
#   scripts/simulate.sh --built DIR ..  uses the binaries in DIR instead of building
set -euo pipefail
cd "$(dirname "$0")/.."
. scripts/toolchain.sh
need_toolchain

built=""
if [ "${1:-}" = --built ]; then built=${2:?"--built needs a directory"}; shift 2; fi

if [ "${1:-}" != --mutants ]; then
    [ -n "$built" ] || build_programs ruvector-cluster-{simulation,model}
    if [ "${1:-}" = --model ]; then exec "$built/ruvector-cluster-model" "${@:2}"; fi
    exec "$built/ruvector-cluster-simulation" "$@"
fi
shift
# Build mutants in a separate directory, so that they can't be mistaken for normal binaries.
target="${CARGO_TARGET_DIR:-target}/mutants"
built=$target/debug
CARGO_INCREMENTAL=0 cargo build --quiet --locked --target-dir "$target" --package=ruvector-cluster-{simulation,model} \
    --features=ruvector-cluster-{simulation,model}/mutants || fail "the simulation does not build"
results="$(mktemp)"
trap 'rm -f "$results"' EXIT
say "== model checker (mutants of the protocol)"
while read -r mutant scenario states; do
    "$built/ruvector-cluster-model" --mutant "$mutant" --scenario "$scenario" --states "$states" | tee -a "$results" || true
done <<'MUTANTS'
in-sync-without-version replication 100000
in-sync-without-incarnation in-sync 100000
wiped-store-keeps-seat wipe 100000
promote-unchecked verdicts 100000
failover-of-live-primary leases 100000
last-copy-dropped wipe 100000
phase-repeated migration 100000
epoch-unchecked late-requests 100000
epoch-not-stored replication 100000
answer-without-lease leases 100000
ack-before-replicas replication 100000
ack-below-min-in-sync min-in-sync 100000
readable-before-replicas replication 100000
no-reconciliation reconciliation 100000
chunk-over-forward copying 200000
grant-before-installed deaf-primary 100000
lease-forgotten-by-new-leader leases 100000
lease-not-waited-for verdicts 100000
checkpoint-ignored set-back 100000
one-confirmation-is-enough third-copy 100000
proposed-need-not-confirm joining 100000
older-round-confirms promises 100000
promise-not-kept promises 100000
proposes-despite-promise second-successor 100000
restart-forgets-promises promises 100000
any-disk-responds old-disk 100000
adopt-before-cut split 100000
keys-unchecked split-reads 100000
promise-binds-one-half split-promises 100000
condition-ignores-pending conditions 100000
failed-condition-unconfirmed conditions-replaced 100000
failed-condition-before-ack conditions-failover 100000
MUTANTS
# The simulation spends minutes on each mutant that it misses, and it misses most of those above.
say "== simulation (the remaining mutants)"
while read -r mutant result _; do
    if [ "$result" = killed ]; then set -- "$@" --skip "$mutant"; fi
done <"$results"
# leader-restore breaks no rule, since openraft restores a leader by an election.
"$built/ruvector-cluster-simulation" --mutant all --skip leader-restore "$@" | tee -a "$results" || true
grep -q " survived the simulation$" "$results" || fail "the simulation did not finish all mutants"
# Only a test in raft/ detects this mutant: verify/README.md says why.
unfenced="unfenced-proposals"
survivors="$(awk '$2 == "killed" { killed[$1] } $2 == "SURVIVED" { survived[$1] }
    END { for (mutant in survived) if (!(mutant in killed)) print mutant }' "$results" | sort)"
for mutant in $survivors; do
    [ "$mutant" = "$unfenced" ] || fail "mutants that survived both tools: $survivors"
done
say "mutants that survived both tools: ${survivors:-none}"
