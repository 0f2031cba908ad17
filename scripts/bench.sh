#!/usr/bin/env bash
# Builds the release binaries and benchmarks them on this machine. Installs missing tools, including etcd for comparison.
#   scripts/bench.sh report       prints all published figures in 60 to 90 minutes; takes only --bin-dir
# Unless one is named, runs all benchmarks except fleet, proxy, sidecar, tenants, operations, backups, puts, and the hour-long availability, split and search:
#   scripts/bench.sh writes       label updates on 1,000 data nodes from 1, 64 and 256 clients, compared with etcd's gRPC puts
#   scripts/bench.sh reads        stale and linearizable shard lookups from 64 clients, compared with etcd and a bare axum handler
#   scripts/bench.sh watch        the time until a change reaches 5,000 watchers, compared with etcd's gRPC watch
#   scripts/bench.sh failover     write downtime over 20 leader kills (compared with etcd) and 20 leadership transfers
#   scripts/bench.sh tls          writes, reads and failover: open, with the built-in CA, and with an external one; needs openssl
#   scripts/bench.sh steady       10 minutes of full write load; exits with 1 on an election or a failed request
#   scripts/bench.sh scale        memory, follower catch-up, snapshots, the shard map, watchers and a lost rack as the shard count grows
#   scripts/bench.sh fleet        1,000 simulated data nodes start, restart and fail; exits with 1 if a running one is declared down
#   scripts/bench.sh migration    moves primaries under load; exits with 1 on a failed request, or on lost, stale or duplicated data
#   scripts/bench.sh availability data nodes during faults, slowness, overload and hand-overs, and flooded control nodes; exits with 1 on a miss
#   scripts/bench.sh split        splits shards and changes the replication factor under load; exits with 1 if a requirement is missed
#   scripts/bench.sh collections  200 collections: first writes, balance, memory and planning time; exits with 1 on a miss
#   scripts/bench.sh search       vector-node beside pgvector, Chroma and faiss; its memory and disk; exits with 1 on a miss
#   scripts/bench.sh tenants      a tenant's search at 4 and 64 shards, against a filter and pgvector, and beside a noisy tenant; exits with 1 on a miss
#   scripts/bench.sh operations   the cost of restarts, moves and splits under a searching client, at two sizes; exits with 1 on a miss
#   scripts/bench.sh backups      the time, CPU time and memory of backups and restores, at 4 and 512 shards; exits with 1 on a miss
#   scripts/bench.sh puts         single and batched writes of vectors, through HTTP and Python, beside another build; exits with 1 on a miss
#   scripts/bench.sh sidecar      a query through ruvector-sidecar, beside the same faiss search in-process; exits with 1 on a miss
#   scripts/bench.sh attach       attached servers: a shard's pauses, an idle sidecar, and the proxy beside nginx; exits with 1 on a miss
#   scripts/bench.sh proxy        the proxy's rate beside that of the build in --compare DIR; exits with 1 on a miss
#   scripts/bench.sh routing      key routing with a cached map of 1,000,000 shards
#   scripts/bench.sh planner      the time and quality of plans, the strategies, and simulated skewed clusters; exits with 1 on a miss
# Options:
#   --rounds N, --seconds N       the number of rounds, and the duration of each load (writes, reads, tls, availability, proxy; watch,
#                                 search, tenants, backups and puts have only rounds); the order of the systems alternates, so an even number of
#                                 rounds favours neither of two
#   --per-connection N,...        how many clients share a connection, with both systems: by default 1,4,256 (writes, reads) or
#                                 1,100 (watch); control nodes get HTTP/1.1 for 1, and otherwise HTTP/2
#   --watchers N, --changes N     the number of watchers, by default 5000, and of changes per round, by default 20 (watch)
#   --compare FILE                also measures another build's ruvector-cluster binary in the same run; may be repeated
#                                 (writes, reads, watch, failover, fleet; assignment and mass-failover of scale, and planner, which
#                                 also take --rounds)
#   --compare DIR                 compares reads, writes, searches and one slow node with the ruvector-cluster and vector-node in DIR,
#                                   which may be .xz files (availability)
#                                 or compares loading, copying and searching with them (search)
#                                 or restarts, moves and splits (operations), or backups and restores (backups)
#                                 or the part neighbour (tenants)
#                                 or writes, with the last release's Python client (puts)
#                                 or the proxy of the ruvector-sidecar in DIR (proxy)
#   --minutes N                   the duration of the load (steady), or of the outage and the overload (availability; may be a fraction)
#   --only NAME,...               some of outage, kill, stop, overload, reads, writes, searches, stale, hand-over, slow-cpu, slow-link,
#                                   slow-disk, all-slow, far-zone and flood; slow is the five from slow-cpu on and 2 minutes of
#                                   overload, without TLS (availability)
#                                 or of start, idle, starved, leader, restart, rack, zone and large (fleet)
#                                 or of sizes, mass-failover, and assignment, which runs only if named (scale)
#                                 or of counts, collections, strategies, skew, unequal, repairs, urgency, patching, join, noise, week,
#                                   what-if, cluster-file, and plan-time, which needs --compare (planner)
#                                 or of splits, traffic, growth and replication (split)
#                                 or of one-node, three-nodes and their rows; data only prepares the vectors (search)
#                                   one-node: indexing, cpu, exact (exact-flat, exact-hnsw), i8-disk, i8-memory, i8-recall
#                                   three-nodes: indexed, filters, memory, restart, kill, move, churn, load, copy, empty, and
#                                   builds, which needs --compare
#                                 or of move, split, restart, restart-small and rolling; data only loads the directories that are
#                                   kept between runs (operations)
#                                 or of cost and neighbour (tenants)
#   --floods KIND,...             some of quick, stalled, unread and watches (availability, flood)
#   --routes TEXT,...             only the routes whose method and path contain a TEXT, such as "GET /v1/map" (availability, flood)
#   --failure-timeout-ms N        the failure timeout, and the least duration of each flood, by default 1500 (availability, flood)
#   --nodes N, --shards N         the size of the cluster, by default 1000 and 100000; large has ten times the shards (fleet)
#   --limit SECONDS               when an event counts as endless, by default 180 (fleet)
#   --seeds N                     the number of seeds of each simulation, by default 20; a day or a week gets a tenth (planner)
#   --first-seed N                the first of those seeds, by default 1000; the planner was tuned on lower ones (planner)
#   --data FILE                   real sizes and loads, as bench/README.md describes them (planner)
#   --peers NAME,...|none         the servers of indexing and cpu, by default pgvector,chroma; pgvector needs micromamba (search)
#                                 or pgvector or none (tenants)
#   --dimensions N                the dimensions of the vectors, by default 128 (tenants)
#   --data real|synthetic         embedded WordNet glosses, the default up to 115,000 vectors, or seeded random clusters (search)
#   --vectors N,...               the numbers of vectors, by default 100000 (search), 200000 (backups) or 10000,100000 (sidecar)
#                                 or of indexed ones, by default 20000,200000 (operations), or one tenant's, by default 1000 (tenants)
#   --noisy-vectors N             the vectors that the noisy tenant searches, by default 60000; it imports 5 times as many (tenants)
#   --small-vectors N,...         the numbers of unindexed vectors of restart-small, by default 500000,5000000 (operations)
#   --cache-dir DIR               where vectors and loaded directories are kept, by default target/bench-search (operations, backups,
#                                 tenants)
#   --memory-vectors N            the number of synthetic vectors of i8-memory and i8-recall, by default 1000000 (search)
#   --disk-dimensions N,...       the dimensions of i8-disk, by default 384,1024; only 384 can be real (search)
#   --queries N                   the number of queries of cpu and i8-recall, by default and at most 1000; exact takes up to 100 (search)
#                                 or of each size, by default 2000 (sidecar)
#   --tls on|off|both             whether the clusters use TLS and tokens, by default both in turn (availability)
#   --shards N,...                the shard counts, by default 10000,100000,1000000 (scale; mass-failover omits the last);
#                                 by default 4,512 (backups) or 4,64 (tenants); one count, by default 6 (search, three-nodes; puts)
#   --migrations N, --vectors N   the number of migrations, and of vectors per migrating shard (migration, availability)
#   --splits N, --vectors N       the number of splits, by default 100, and of vectors per shard, by default 10000 (split)
#   --growth-vectors N            the number of vectors that the growing cluster loads, by default 1000000 (split)
#   --load PERCENT                the request rate, as a percentage of the measured maximum throughput (migration, availability, split)
#   --bin-dir DIR                 builds nothing, and uses the nodes and benchmark programs in DIR, such as target/debug
set -euo pipefail
started_in=$PWD
cd "$(dirname "$0")/.."
. scripts/toolchain.sh
. scripts/local-nodes.sh

usage() { sed -n '2,/^set /s/^# \{0,1\}//p' scripts/bench.sh; }

part=all
case "${1-}" in
    report | writes | reads | watch | failover | tls | steady | scale | fleet | migration | availability | split | collections | search | tenants | operations | backups | puts | sidecar | attach | proxy | routing | planner) part=$1 && shift ;;
    --help) usage && exit 0 ;;
    '' | --*) ;;
    *) usage >&2 && exit 2 ;;
esac
control=() compare=() sharing=() watch=() steady=() scale=() fleet=() migration=() availability=() split=() planner=() python=()
bin="" other_build="" other_programs=(ruvector-cluster vector-node) only="" data="" cache="${CARGO_TARGET_DIR:-target}/bench-search"
if [ "$part" = proxy ]; then other_programs=(ruvector-sidecar); fi
while [ $# -gt 0 ]; do
    if [ -z "${2-}" ]; then usage >&2 && exit 2; fi
    case "$2" in /*) path=$2 ;; *) path=$started_in/$2 ;; esac
    case "$part $1" in
        *" --bin-dir")
            [ -d "$path" ] || fail "--bin-dir takes a directory, and '$2' is not one"
            bin=$path
            ;;
        "report "*) fail "report takes only --bin-dir; to use $1, name one benchmark" ;;
        "split "*) split+=("$1" "$2") ;;
        "availability --compare" | "search --compare" | "operations --compare" | "backups --compare" | "tenants --compare" | "puts --compare" | "proxy --compare")
            for name in "${other_programs[@]}"; do
                [ -x "$path/$name" ] || [ -f "$path/$name.xz" ] || fail "--compare takes a directory with $name or $name.xz, and '$2' has neither"
            done
            other_build=$path
            ;;
        "operations --cache-dir" | "backups --cache-dir" | "tenants --cache-dir") cache=$path ;;
        "operations "* | "backups "* | "tenants "* | "puts "* | "sidecar "*) python+=("$1" "$2") ;;
        *" --compare")
            if [ ! -f "$path" ] || [ ! -x "$path" ]; then fail "--compare takes a ruvector-cluster binary, and '$2' is not an executable file"; fi
            compare+=(--compare "$path")
            ;;
        # The benchmark program validates these.
        "fleet "*) fleet+=("$1" "$2") ;;
        "scale --only") scale+=("$1" "$2") ;;
        "planner --seeds" | "planner --first-seed") planner+=("$1" "$2") ;;
        "planner --data") planner+=("$1" "$path") ;;
        "planner --only")
            only=$2
            # Another program measures plan-time.
            IFS=, read -ra names <<<"$2"
            for name in "${names[@]}"; do
                if [ "$name" != plan-time ]; then planner+=(--only "$name"); fi
            done
            ;;
        "availability "*) availability+=("$1" "$2") ;;
        "search "*)
            python+=("$1" "$2")
            case "$1" in --only) only=$2 ;; --data) data=$2 ;; esac
            ;;
        *)
            case "$2" in *[!0-9,]*) usage >&2 && exit 2 ;; esac
            case "$1" in
                --rounds | --seconds) control+=("$1" "$2") ;;
                --per-connection) sharing+=("$1" "$2") ;;
                --watchers | --changes) watch+=("$1" "$2") ;;
                --minutes) steady+=("$1" "$2") ;;
                --shards) scale+=("$1" "$2") ;;
                --migrations | --vectors | --load) migration+=("$1" "$2") ;;
                *) usage >&2 && exit 2 ;;
            esac
            ;;
    esac
    shift 2
done

if [[ $part = planner && ,$only, = *,plan-time,* && ${#compare[@]} -eq 0 ]]; then fail "plan-time needs --compare FILE"; fi
if [ "$part" = proxy ] && [ -z "$other_build" ]; then fail "proxy needs --compare DIR"; fi

wants() { [ "$part" = all ] || [ "$part" = "$1" ]; }
if wants writes || wants reads || wants watch || wants failover; then
    command -v "${ETCD:-etcd}" >/dev/null || [ -n "${ETCD-}" ] || apt_install etcd-server
    "${ETCD:-etcd}" --version | sed -n 1p || fail "cannot run ${ETCD:-etcd}; ETCD must name etcd's binary"
fi
if wants attach || [ "$part" = report ]; then
    PATH=$PATH:/usr/sbin
    command -v python3 >/dev/null || apt_install python3
    command -v nginx >/dev/null || apt_install nginx-light
fi
# The benchmarks in Python, each with a pattern for the requirements that it needs.
case "$part" in
    search) module=search needs=. ;;
    tenants) module=search.$part needs='numpy|psycopg' ;;
    operations | backups | puts) module=search.$part needs=numpy ;;
    sidecar) module=search.$part needs='numpy|faiss-cpu' ;;
    *) module="" ;;
esac
if [ -n "$module" ]; then
    [ "$(uname -s)" = Linux ] || fail "the $part benchmark needs Linux, since it reads the nodes' CPU time and memory from the kernel"
    need_python 11
    [ -x "$cache/venv/bin/python" ] || python3 -m venv "$cache/venv"
    export PYTHONPATH="$PWD/bench:$PWD/clients/python/src:$PWD/examples/sidecar" PYTHONDONTWRITEBYTECODE=1
    grep -E "^($needs)" bench/search/requirements.txt | xargs "$cache/venv/bin/python" -m pip install --quiet --disable-pip-version-check
fi
if [ "$part" = report ] && [ ! -d "$cache/postgres" ]; then
    command -v micromamba >/dev/null || fail "the report needs micromamba, to install pgvector"
fi
if [ "$part" = search ]; then
    if [ "$data" != synthetic ] && [ ! -f "${WNSEARCHDIR:-/usr/share/wordnet}/data.noun" ]; then apt_install wordnet-base; fi
    # Preparing the vectors needs no binaries.
    if [ "$only" = data ]; then bin=${bin:-.}; fi
fi
if [ -z "$bin" ]; then
    need_toolchain
    use_profile release
    say "building the release binaries (the first build takes several minutes)" >&2
    # Always the same packages, since another selection would enable other features and rebuild the dependencies.
    cargo build --release --locked -p ruvector-cluster -p vector-node -p ruvector-sidecar -p ruvector-cluster-bench
    bin="${CARGO_TARGET_DIR:-target}/release"
fi

begin_work bench
if [ "$part" = report ]; then
    . bench/report.sh
    # Each run keeps its own logs.
    status=0
    report "$bin"
    exit
fi
if [ -n "$other_build" ]; then
    for name in "${other_programs[@]}"; do
        if [ -x "$other_build/$name" ]; then
            ln -s "$other_build/$name" "$work/$name"
        else
            command -v xz >/dev/null || apt_install xz-utils
            xz -dc "$other_build/$name.xz" >"$work/$name"
            chmod +x "$work/$name"
        fi
    done
    availability+=(--compare "$work")
    python+=(--compare "$work")
    if [ "$part" = puts ]; then git archive --output "$work/client.zip" "$(last_release):clients/python/src"; fi
fi
status=0
# run PROGRAM ARGUMENT...: removes the previous benchmark's data, then runs one. A failure sets the exit status, but later ones still run.
run() {
    find "$work" -mindepth 1 -maxdepth 1 -type d -exec rm -rf {} +
    run_program "$bin/$1" "${@:2}" --bin-dir "$bin" --work-dir "$work" || status=$?
}

compared=(${control[@]+"${control[@]}"} ${compare[@]+"${compare[@]}"} ${sharing[@]+"${sharing[@]}"})
for each in writes reads failover; do
    if wants "$each"; then run bench-control "$each" ${compared[@]+"${compared[@]}"}; fi
done
if wants watch; then run bench-control watch ${compared[@]+"${compared[@]}"} ${watch[@]+"${watch[@]}"}; fi
if wants tls; then run bench-control tls ${control[@]+"${control[@]}"}; fi
if wants steady; then run bench-control steady ${steady[@]+"${steady[@]}"}; fi
if wants scale; then run bench-control scale ${compared[@]+"${compared[@]}"} ${scale[@]+"${scale[@]}"}; fi
if [ "$part" = fleet ]; then run bench-control fleet ${compare[@]+"${compare[@]}"} ${fleet[@]+"${fleet[@]}"}; fi
if wants migration; then run bench-migration migration ${migration[@]+"${migration[@]}"}; fi
if wants collections; then
    run bench-migration collections
    "$bin/bench-placement" --only collections || status=$?
fi
if wants attach; then run bench-migration attach; fi
if [ "$part" = proxy ]; then run bench-migration proxy --compare "$work" ${control[@]+"${control[@]}"}; fi
if [ "$part" = availability ]; then run bench-migration availability ${availability[@]+"${availability[@]}"}; fi
if [ "$part" = split ]; then run bench-migration split ${split[@]+"${split[@]}"}; fi
if [ -n "$module" ]; then
    run_program "$cache/venv/bin/python" -m "$module" ${python[@]+"${python[@]}"} \
        --bin-dir "$bin" --work-dir "$work" --cache-dir "$cache" || status=$?
fi
if wants routing; then "$bin/bench-route" || status=$?; fi
if wants planner; then
    if [ "$only" != plan-time ]; then "$bin/bench-placement" --large ${planner[@]+"${planner[@]}"} || status=$?; fi
    if [[ -z $only && ${#compare[@]} -eq 0 ]]; then
        printf '\n%s\n' "The time of a plan, with targets of 1.2 (equal) and 3 (skewed) times another build's: not checked without --compare FILE"
    elif [[ -z $only || ,$only, = *,plan-time,* ]]; then
        run bench-control scale --only plan-time ${compared[@]+"${compared[@]}"} ${scale[@]+"${scale[@]}"}
    fi
fi
exit "$status"
