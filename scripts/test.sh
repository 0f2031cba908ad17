#!/usr/bin/env bash
# Tests the product: its unit, golden and property tests, and real clusters. Needs only what the build needs, and no root.
#   scripts/test.sh --full    then runs all other checks too, and installs their tools; a skipped test fails it, so it needs
#                             root and the whole git history
#   TEST_SEED=N               the seed of property tests, simulation and chaos; derived from the commit by default
#   RELEASES=DIR              with --full: the releases to upgrade from (scripts/test-upgrade.sh), or `none` to leave those tests out
set -euo pipefail
cd "$(dirname "$0")/.."
. scripts/toolchain.sh

case "$*" in
    "") full="" ;;
    --full) full=yes ;;
    *) sed -n '2,/^set /s/^# //p' scripts/test.sh; [ "$*" = --help ] && exit 0; exit 2 ;;
esac
need_toolchain
commit=$(git rev-parse --verify --quiet HEAD 2>/dev/null) || commit=0
seed=${TEST_SEED:-$((16#${commit:0:10}))}
[[ $seed =~ ^(0|[1-9][0-9]{0,17})$ ]] || fail "TEST_SEED takes a whole number, not '$seed'"
built=$(realpath -m "${CARGO_TARGET_DIR:-target}")/debug
export PROPTEST_RNG_SEED=$seed RUVECTOR_CLUSTER_BIN=$built

# The workspace's default members, except the root package.
libraries=(
    ruvector-cluster-{client,data-node,hnsw,matrix,mutants,process,protocol,raft,released,row-file,security,server,storage}
    ruvector-sidecar vector-node data-node
)
# The tools whose tests only compute.
checkers=(ruvector-cluster-{check,model,simulation})
# The part of tests/integration.rs that runs without --full.
quick_tests=(
    placement:: api::{bad_input,contract,drains,routes,semantics}:: manual::readme
    cluster::{bootstrap,fencing,hundred_lines,leader_kill,members,power_failure,restart,rolling_restart}::
    cluster::splits::{shards_split,restore_of} restores::any_backup security::{restored,roles}:: embedded::origin::
)

step() {
    local started=$SECONDS name=$1
    shift
    say "== $name"
    "$@" || fail "$name failed (TEST_SEED=$seed): $*"
    say "== $name: passed in $((SECONDS - started)) s"
}

# Runs an independent step. If it fails, the run continues, so that one run shows all failures.
check() {
    (step "$@") 2>&1 | tee -a "$logs/output" || say "$1" >>"$logs/failed"
}

cargo_test() { cargo test --locked --no-fail-fast "$@"; }

# in_parallel LANE...: runs the functions at once. Shows the output of the first as it comes, and that of the others at the end.
in_parallel() {
    local lane
    # Each lane has its own process group, so that it can be killed as a whole.
    set -m
    for lane in "${@:2}"; do
        $lane >"$logs/$lane.lane" 2>&1 </dev/null &
        lanes[$lane]=$!
    done
    set +m
    $1
    for lane in "${@:2}"; do
        wait "${lanes[$lane]}" || say "$lane" >>"$logs/failed"
        unset "lanes[$lane]"
        cat "$logs/$lane.lane" && rm "$logs/$lane.lane"
    done
}

library_tests() {
    check libraries cargo_test "${libraries[@]/#/--package=}" -- --test-threads 3
}

quick_cluster_tests() {
    local all filter
    all=$(cargo_test --quiet --test integration -- --list)
    for filter in "${quick_tests[@]}"; do [[ $all == *"$filter"* ]] || fail "no test matches $filter in quick_tests"; done
    cargo_test --test integration -- --test-threads 2 "${quick_tests[@]}"
}

control_node_tests() {
    check clusters quick_cluster_tests
    check "control node" cargo_test -p ruvector-cluster --lib --test tidy
}

cluster_steps() {
    check "more clusters" cargo_test --test integration -- --test-threads 2 "${quick_tests[@]/#/--skip=}"
    # The demo runs in this lane, since it uses the same ports as the test of the manual.
    check demo scripts/demo.sh --built "$built"
    check sidecar scripts/test-sidecar.sh "$built"
}

tool_steps() {
    check python scripts/test-python.sh -v
    check "secure set-up" scripts/test-security.sh "$built"
    check openapi scripts/test-openapi.sh "$built"
    check dashboard scripts/test-ui.sh "$built"
    check deploy scripts/test-deploy.sh "$built"
    check chaos scripts/chaos.sh --built "$built" --seed "$seed" --seconds 15
    check "chaos with data" scripts/chaos.sh --built "$built" --seed "$((seed + 1))" --vector-nodes --nodes 5 --seconds 15
    check "chaos with TLS" scripts/chaos.sh --built "$built" --seed "$((seed + 2))" --vector-nodes --secure --seconds 15
    check "chaos with collections" scripts/chaos.sh --built "$built" --seed "$((seed + 5))" --vector-nodes --collections \
        --seconds 15
    check "chaos with sidecars" scripts/chaos.sh --built "$built" --seed "$((seed + 6))" --sidecars --seconds 15
    check "chaos without control nodes" scripts/chaos.sh --built "$built" --seed "$((seed + 3))" --vector-nodes \
        --without-quorum serve --only outage,outage-kill-data --seconds 1
    check "damaged files" scripts/chaos.sh --built "$built" --seed "$seed" --sweep 12
}

# The next two lanes use the CPU time that the others leave. As one lane, their last steps would leave a core idle.
computing_steps() {
    renice -n 19 -p $BASHPID >/dev/null
    check simulation scripts/simulate.sh --built "$built" --seeds 3 --from "$seed"
    check migrations scripts/simulate.sh --built "$built" --table --every 6 --from "$seed"
    check model scripts/simulate.sh --built "$built" --model
}

# The first step needs no Cargo, whose lock would hold up the cluster tests.
compiling_steps() {
    renice -n 19 -p $BASHPID >/dev/null
    check "other lints" scripts/lint.sh
    check format cargo fmt --all --check
    check checkers cargo_test "${checkers[@]/#/--package=}"
    # rustls gets other features here, so it and its dependents are compiled again.
    check "default rustls" cargo_test -p ruvector-cluster-interop --features rustls \
        --config=profile.dev.package.{rustls,ruvector-cluster-{data-node,protocol,security}}.opt-level=0
    check lints cargo clippy --workspace --all-targets --locked --features=ruvector-cluster-interop/rustls -- -D warnings
    # The same features as for the lints, whose dependencies it reuses.
    RUSTDOCFLAGS="-D warnings" check documentation cargo doc --workspace --no-deps --locked \
        --features=ruvector-cluster-interop/rustls
    check "export check" verify/released/test_exports.py
    # Reuses what the documentation has compiled, and only runs rustdoc again on the released crates.
    check exports scripts/exports.sh --features=ruvector-cluster-interop/rustls
    check packages scripts/package.sh --no-build
}

other_checks() {
    local tested=(ruvector-cluster "${libraries[@]}" "${checkers[@]}")
    check "build of the tools" cargo build --locked --workspace --bins --tests
    check tools cargo_test --workspace "${tested[@]/#/--exclude=}"
    check "examples in the documentation" cargo_test -p ruvector-cluster --doc
    in_parallel cluster_steps tool_steps computing_steps compiling_steps
    # These allow no failed request, so they have the machine to themselves.
    check "chaos with a broken link" scripts/chaos.sh --built "$built" --seed "$((seed + 4))" --vector-nodes \
        --only link-broken,link-one-way,link-lossy,link-mtu,cut-off-data --seconds 1
    check overload cargo_test --test exclusive -- --skip upgrade::
    if [ "$RELEASES" = none ]; then
        check "rolling restart" cargo_test --test exclusive rolling_restart
    else
        check upgrades scripts/test-upgrade.sh "$RELEASES"
    fi
}

summarize() {
    local skipped passed
    # The second form is that of Python's unittest.
    mapfile -t skipped < <(grep -aoE "SKIPPED \S+: needs .*|.*\.\.\. skipped .*" "$logs/output")
    passed=$(awk '/^test result:/ { n += $4 } /SKIPPED [^ ]*::/ { n-- } END { print n + 0 }' "$logs/output")
    printf '%s\n' "" "${skipped[@]}" "Rust tests passed: $passed; tests skipped: ${#skipped[@]}"
    [ ! -e "$logs/failed" ] || fail "these steps failed (TEST_SEED=$seed): $(paste -sd, "$logs/failed")"
    [ -z "$full" ] || [ ${#skipped[@]} = 0 ] || fail "--full allows no skipped test"
    if [ -n "$full" ] && [ "$RELEASES" = none ]; then say "upgrades were NOT tested, since RELEASES=none"; fi
    say "passed in $SECONDS s"
}

if [ -n "$full" ]; then
    [ -d "${RELEASES:-}" ] || [ "${RELEASES:-}" = none ] ||
        fail "set RELEASES to the directory of the releases (CONTRIBUTING.md, \"Release\"), or to none to leave out the upgrade tests"
    need_toolchain fmt clippy
    need_python 11
    for tool in curl openssl; do command -v $tool >/dev/null || apt_install $tool; done
fi
logs=$(mktemp -d)
declare -A lanes
trap 'kill -- "${lanes[@]/#/-}" 2>/dev/null || true; find "$logs" -name "*.lane" -exec tail -n 20 {} +; rm -r "$logs"' EXIT
trap 'exit 130' INT TERM HUP

say "seed $seed"
# The programs in verify/released are built too, so a break of a released API fails here.
step build cargo test --locked --no-run
in_parallel library_tests control_node_tests
if [ -n "$full" ]; then other_checks; fi
summarize
