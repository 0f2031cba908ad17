#!/usr/bin/env bash
# Looks for rare faults with fresh simulation seeds, the model checker and each kind of chaos, and prints one summary.
# If a part fails, the others still run. The script then keeps the logs, and exits with 1.
#   scripts/soak.sh --minutes N     runs for about N minutes, after the build; from 60 on, the renewal and the mutants follow
#   --beside DIR                    adds chaos with every second node from DIR, whose binaries may be .xz files
#   --seed S                        the first seed; by default the current time
#   --built DIR                     uses the binaries in DIR instead of building
set -euo pipefail
root=$(cd "$(dirname "$0")/.." && pwd)
. "$root/scripts/toolchain.sh"
. "$root/scripts/local-nodes.sh"
. "$root/scripts/chaos-kinds.sh"

usage() { sed -n '2,/^set /s/^# //p' "$root/scripts/soak.sh"; }
minutes="" beside="" built="" seed=$(date +%s)000
while [ $# -gt 0 ]; do
    case "$1" in
        --minutes | --seed)
            [[ ${2-} =~ ^[1-9][0-9]{0,14}$ ]] || fail "$1 takes a positive whole number, not '${2-}'"
            declare "${1#--}=$2"
            ;;
        --beside | --built)
            [ -e "${2-}/ruvector-cluster" ] || [ -e "${2-}/ruvector-cluster.xz" ] ||
                fail "$1 takes a directory with ruvector-cluster, not '${2-}'"
            declare "${1#--}=$(realpath -- "$2")"
            ;;
        --help) usage && exit 0 ;;
        *) usage >&2 && exit 2 ;;
    esac
    shift 2
done
if [ -z "$minutes" ]; then usage >&2 && exit 2; fi
cd "$root"
[ -n "$built" ] || build_programs ruvector-cluster{,-simulation,-model} vector-node ruvector-sidecar chaos

# A chaos run's state grows, and a build with assertions checks all of it after each command. So a long share is split.
longest_chaos_s=180
# The model checker is deterministic, so it finds something new only beyond the limits that scripts/test.sh uses.
model_depth_factor=5
# The mutants and the ten minutes of renewals take as long as they need, which would dominate a shorter soak.
mutants_from_minutes=60

# Each of these runs for $1 seconds, and returns whether it passed.
simulation() {
    run_program "$built/ruvector-cluster-simulation" --fresh-only --from "$seed" --seconds "$1" --jobs "$(nproc)" "${@:2}"
}

# Takes the scenarios in turn, starting with one that the seed chooses. Each further pass goes deeper.
model() {
    local end=$((SECONDS + $1)) scenarios turn left name states code
    mapfile -t scenarios < <("$built/ruvector-cluster-model" --list)
    [ ${#scenarios[@]} -gt 0 ] || return 1
    for ((turn = 0; (left = end - SECONDS) > 0; turn++)); do
        read -r name states <<<"${scenarios[(seed / 1000 + turn) % ${#scenarios[@]}]}"
        code=0
        run_program timeout "$left" "$built/ruvector-cluster-model" --scenario "$name" --threads "$(nproc)" \
            --states "$((states * model_depth_factor ** (1 + turn / ${#scenarios[@]})))" || code=$?
        # 124: the time was up, and the scenario isn't counted.
        [ $code = 0 ] || [ $code = 124 ] || return 1
    done
}

# The other arguments are runs from the table of kinds. They share the time.
chaos() {
    local seconds=$(($1 / ($# - 1))) pieces piece run flags
    if ((seconds == 0)); then seconds=1; fi
    pieces=$(((seconds + longest_chaos_s - 1) / longest_chaos_s))
    for run in "${@:2}"; do
        read -ra flags <<<"$run"
        for ((piece = 0; piece < pieces; piece++)); do
            seed=$((seed + 1))
            run_program scripts/chaos.sh --built "$built" --seed "$seed" --seconds $((seconds / pieces)) "${flags[@]}" \
                "${older[@]}" || return 1
        done
    done
}

# Renews certificates of two minutes for ten minutes under load, and then replaces their root.
long_renewal() {
    need_toolchain
    RUVECTOR_CLUSTER_TEST_LONG_RENEWAL=1 RUVECTOR_CLUSTER_TEST_BIN_DIR=$built cargo test --locked --profile "$profile" \
        --test integration security::external_renewal::certificates_and_root && say "passed: no request failed"
}

# part TITLE TOOL SECONDS ARGUMENT...: runs a tool, and adds a row to the summary.
part() {
    local started=$SECONDS log=$work/${1//[^a-zA-Z]/-}.log result=passed
    say "== $1: $3 s"
    "${@:2}" >"$log" 2>&1 || { result=FAILED failed=1 && tail -n 30 "$log"; }
    awk -v title="$1" -v tool="$2" -v seconds=$((SECONDS - started)) -v result=$result '
        tool == "simulation" && /^seed .* trace / { count++; size += $8; violations += /VIOLATED/ }
        tool == "model" && /all properties hold|VIOLATED/ { count++; size += $3; violations += /VIOLATED/ }
        tool == "chaos" && /^faults / { count += $2 }
        tool == "chaos" && /^operations / { size += $2 }
        tool == "chaos" && /^  timeout / { timeouts += $2 }
        tool == "simulation" && match($0, /FailureTimeout [0-9]+/) { timeouts += substr($0, RSTART + 15, RLENGTH - 15) }
        tool == "chaos" && /^slow nodes set aside / { set_aside += $5; slowed += $7 }
        tool == "chaos" && /^stops in turn / { stops += $4 }
        tool == "chaos" && /^late writes / { late += $3 }
        tool == "chaos" && /^violations / { violations += $2 }
        END {
            if (!count && result == "passed") result = "empty"
            split(tool == "model" ? "scenarios states" : tool == "chaos" ? "faults operations" : "seeds operations", units)
            more = timeouts ? ", changes of the timeout: " timeouts : ""
            if (slowed) more = more ", set aside: " set_aside " of " slowed
            if (stops) more = more ", stops in turn: " stops
            if (late) more = more ", late writes: " late
            printf "%-30s %7d %10d  %-6s  %s: %d, %s: %d%s\n", title, seconds, violations, result, units[1], count, units[2], size, more
        }' "$log" >>"$work/summary"
}

# whole_part TITLE COMMAND...: like `part`, for a check without a time limit. Its last line says what it checked.
whole_part() {
    local started=$SECONDS log=$work/${1//[^a-zA-Z]/-}.log result=passed violations=0
    say "== $1"
    run_program "${@:2}" >"$log" 2>&1 || { result=FAILED violations=1 failed=1 && tail -n 30 "$log"; }
    printf '%-30s %7d %10d  %-6s  %s\n' "$1" $((SECONDS - started)) $violations $result "$(sed -n '${s/^passed: //;p}' "$log")" \
        >>"$work/summary"
}

begin_work soak
failed=0 total_s=$((minutes * 60)) shares=0 older=()
read_chaos_kinds "$seed"
for kind in "${chaos_kinds[@]}"; do shares=$((shares + ${chaos_shares[$kind]})); done
if [ -n "$beside" ]; then shares=$((shares + 2)); fi
chaos_s=$((total_s * 55 / 100 / shares))
say "seed $seed"
part simulation simulation $((total_s * 22 / 100))
part "simulation, attached" simulation $((total_s * 8 / 100)) --attached
part "model checker" model $((total_s * 15 / 100))
for kind in "${chaos_kinds[@]}"; do
    mapfile -t runs <<<"${chaos_runs[$kind]}"
    if [ "${chaos_shares[$kind]}" != 0 ]; then part "$kind" chaos $((${chaos_shares[$kind]} * chaos_s)) "${runs[@]}"; fi
done
if [ -n "$beside" ]; then
    older=(--beside "$beside")
    part "chaos with mixed versions" chaos $chaos_s --vector-nodes
    part "chaos with older data nodes" chaos $chaos_s "${chaos_runs[chaos with timeouts]} --new-control-nodes"
fi
whole_part "system calls" scripts/strace.sh "$built/ruvector-cluster"
if [ "$minutes" -ge $mutants_from_minutes ]; then
    whole_part "certificate renewal" long_renewal
    whole_part mutants verify/mutants.sh "$built"
else
    say "left out: the certificate renewal and the mutants, which run from --minutes $mutants_from_minutes on" >>"$work/summary"
fi

printf '\n%-30s %7s %10s  %-6s  %s\n' part seconds violations result checked
cat "$work/summary"
(cd "$work" && grep -H '^  skipped' -- *.log | tr -s ' ' | sort -u) || true
status=$failed
exit "$status"
