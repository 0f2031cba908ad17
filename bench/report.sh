# Sourced by `scripts/bench.sh report`: runs the benchmarks of docs/reference/performance.md and bench/README.md, with their sizes.

# Each line has the arguments of one run. The pages show the same commands, which tests/tidy.rs checks.
report_runs=(
    "tenants"
    "writes --per-connection 1,256"
    "reads --per-connection 4 --rounds 4"
    "watch --rounds 4 --changes 10"
    "failover"
    "tls --rounds 4 --seconds 3"
    "scale --shards 10000,100000 --only sizes"
    "scale --shards 100000 --only mass-failover --rounds 3"
    "fleet"
    "search --only indexing,cpu,exact-hnsw"
    "search --only i8-memory,i8-disk --disk-dimensions 384"
    "sidecar --vectors 1000,10000 --queries 1000"
    "attach"
    "collections"
    "migration --migrations 50"
    "split --only splits,traffic --splits 10 --load 35"
    "operations --only move,split,restart --vectors 50000"
    "backups"
    "availability --only outage,kill,stop --tls off --minutes 0.5 --rounds 4"
    "availability --only slow"
    "routing"
    "planner"
)

# only_tables COMMAND...: sends the command's progress lines, such as "[  12.3 s] loading", to standard error.
only_tables() {
    local line
    # After a signal, wait until the command has stopped its nodes.
    trap : TERM
    "$@" | while IFS= read -r line; do
        if [[ $line =~ ^\[\ *[0-9.]+\ s\] ]]; then say "$line" >&2; else say "$line"; fi
    done
}

# report BIN_DIR: prints the tables. Fails if a run fails or misses a goal, but only after all have run.
report() {
    local run arguments started result results=() begun=$SECONDS failed=0
    say "# $("$1/ruvector-cluster" --version)"
    for run in "${report_runs[@]}"; do
        read -ra arguments <<<"$run"
        printf '\n## scripts/bench.sh %s\n\n' "$run"
        started=$SECONDS result=passed
        run_program only_tables scripts/bench.sh "${arguments[@]}" --bin-dir "$1" || result="failed, or missed a goal" failed=1
        results+=("| $run | $((SECONDS - started)) | $result |")
    done
    printf '%s\n' "" "## Runs" "" "| Run | Seconds | Result |" "|---|---|---|" "${results[@]}" "| all | $((SECONDS - begun)) | |"
    return $failed
}
