#!/usr/bin/env bash
# Runs all checks that a change must pass. Prints the time of each step.
#   TEST_SEED=N     the seed of property tests, simulation and chaos; derived from the commit by default, so failures reproduce
#   RELEASES=DIR    also tests upgrades from the releases in DIR (scripts/test-upgrade.sh)
# The build keeps all cores busy. After it, three lanes run in parallel: two run clusters and mostly wait, and one is CPU-bound, at the
# lowest priority.
set -euo pipefail
cd "$(dirname "$0")/.."
. scripts/toolchain.sh
need_toolchain fmt clippy
need_python
command -v openssl >/dev/null || apt_install openssl

commit=$(git rev-parse --verify --quiet HEAD 2>/dev/null) || commit=0
seed=${TEST_SEED:-$((16#${commit:0:10}))}
built=$(realpath -m "${CARGO_TARGET_DIR:-target}")/debug
export PROPTEST_RNG_SEED=$seed RUVECTOR_CLUSTER_BIN=$built
# The cheapest way to build everything once. Dependencies are shared with other builds in the checkout.
export CARGO_INCREMENTAL=0 CARGO_PROFILE_DEV_DEBUG=0 CARGO_PROFILE_DEV_CODEGEN_UNITS=2

step() {
    local started=$SECONDS name=$1
    shift
    say "== $name: $*"
    "$@" || fail "$name failed (TEST_SEED=$seed)"
    say "== $name: passed in $((SECONDS - started)) s"
}

# Runs an independent step. If it fails, the run continues, so that one run shows all failures.
check() {
    (step "$@") || say "$1" >>"$logs/failed"
}

computing_steps() {
    renice -n 19 -p $BASHPID >/dev/null
    check "other lints" scripts/lint.sh
    check simulation scripts/simulate.sh --built "$built" --seeds 3 --from "$seed"
    check migrations scripts/simulate.sh --built "$built" --table --every 6 --from "$seed"
    check model scripts/simulate.sh --built "$built" --model
    check lints cargo clippy --workspace --all-targets --test upgrade --locked -- -D warnings
    RUSTDOCFLAGS="-D warnings" check documentation cargo doc --workspace --no-deps --locked
    check packages scripts/package.sh --no-build
}

tool_steps() {
    check python scripts/test-python.sh
    check "secure set-up" scripts/test-security.sh "$built"
    check openapi scripts/test-openapi.sh "$built"
    check dashboard scripts/test-ui.sh "$built"
    check deploy scripts/test-deploy.sh "$built"
    check chaos scripts/chaos.sh --built "$built" --seed "$seed" --seconds 15
    check "chaos with data" scripts/chaos.sh --built "$built" --seed "$((seed + 1))" --vector-nodes --nodes 5 --seconds 15
    check "chaos with TLS" scripts/chaos.sh --built "$built" --seed "$((seed + 2))" --vector-nodes --secure --seconds 15
    check "chaos without control nodes" scripts/chaos.sh --built "$built" --seed "$((seed + 3))" --vector-nodes \
        --without-quorum serve --only outage,outage-kill-data --seconds 1
}

say "seed $seed"
step format cargo fmt --all --check
# The programs in verify/released are built too, so a break of a released API fails here.
step build cargo test --workspace --locked --no-run
step programs cargo build --workspace --locked --bins --test golden

logs=$(mktemp -d)
declare -A lanes
trap 'kill -- "${lanes[@]/#/-}" 2>/dev/null || true; find "$logs" -type f -exec tail -n 20 {} +; rm -r "$logs"' EXIT
trap 'exit 130' INT TERM HUP
# Each lane has its own process group, so that it can be killed as a whole.
set -m
for lane in tool_steps computing_steps; do
    $lane >"$logs/$lane" 2>&1 </dev/null &
    lanes[$lane]=$!
done
set +m
check tests cargo test --workspace --locked --no-fail-fast
# The demo runs in this lane, since it uses the same ports as the test of the manual.
check demo scripts/demo.sh --built "$built"
for lane in tool_steps computing_steps; do
    ended=0
    wait "${lanes[$lane]}" || ended=$?
    cat "$logs/$lane" && rm "$logs/$lane"
    [ $ended = 0 ] || exit 1
done

if [ -n "${RELEASES:-}" ]; then
    check upgrades scripts/test-upgrade.sh "$RELEASES"
else
    say "== upgrades: not tested, since RELEASES is not set"
fi
[ ! -e "$logs/failed" ] || fail "these steps failed (TEST_SEED=$seed): $(paste -sd, "$logs/failed")"
say "all checks passed in $SECONDS s"
