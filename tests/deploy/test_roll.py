"""deploy/kubernetes/roll.sh, with a scripted kubectl and a simulated clock."""

import subprocess

from harness import DEPLOY, Case

# Once unset, SECONDS is an ordinary variable. The file `pods-N` lists the pods from second N on.
MOCKS = """
unset SECONDS; SECONDS=0
sleep() { SECONDS=$((SECONDS + $1)); }
kubectl() {
    case "$3 $4" in
        "get statefulset") echo "2,$OBSERVED,$WANTED,3,30" ;;
        "get pods") for ((s = SECONDS; ; s--)); do [ ! -e pods-$s ] || break; done; cat pods-$s ;;
        "create --raw") cat >/dev/null; ((SECONDS >= BUDGET_FROM_S)) && echo "$SECONDS $5" >>evictions ;;
        "exec ruvector-cluster-0")
            if ((SECONDS < ${STARTING_UNTIL_S:-0})); then echo '{"code": "nodes_starting"}' && return 1; fi
            ((SECONDS >= HEALTHY_FROM_S)) ;;
        *) return 1 ;;
    esac
}
. "$0" vectors set
"""
# The revision, the time of deletion, the readiness, and the time of its last change.
OLD, NEW, OLD_DOWN, NEW_DOWN = "old,,True,t1", "new,,True,t2", "old,,False,t1", "new,,False,t2"
TERMINATING, FLAPPED, MISSING = "old,t2,True,t1", "new,,True,t3", None


class Roll(Case):
    def roll(self, timeline, **settings):
        """Returns the exit code, and the ordinals of the evicted pods by second."""
        for second, pods in timeline.items():
            self.write(f"pods-{second}", "".join(f"set-{n},{pod}\n" for n, pod in enumerate(pods) if pod))
        self.write("evictions", "")
        env = {"PATH": "/usr/bin:/bin", "TIMEOUT_S": "80", "BUDGET_FROM_S": "0", "HEALTHY_FROM_S": "0"}
        env |= {"OBSERVED": "2", "WANTED": "new", **settings}
        command = ["bash", "-c", MOCKS, DEPLOY / "kubernetes/roll.sh"]
        done = subprocess.run(command, cwd=self.dir, env=env, capture_output=True, text=True, timeout=120)
        self.errors = done.stderr
        ordinals = {f"/api/v1/namespaces/vectors/pods/set-{n}/eviction": n for n in range(3)}
        lines = map(str.split, (self.dir / "evictions").read_text().splitlines())
        return done.returncode, {int(second): ordinals[path] for second, path in lines}

    def test_each_eviction_waits_until_the_others_were_ready_for_30_s(self):
        timeline = {
            0: [OLD, OLD, OLD],
            32: [OLD, OLD, TERMINATING],
            34: [OLD, OLD, NEW_DOWN],
            40: [OLD, OLD, NEW],
            72: [OLD, NEW, NEW],
            80: [OLD, NEW, FLAPPED],
            112: [NEW, NEW, FLAPPED],
        }
        self.assertEqual(self.roll(timeline), (0, {30: 2, 70: 1, 110: 0}))

    def test_no_pod_is_evicted_while_one_of_lower_ordinal_is_down(self):
        for first in [NEW_DOWN, TERMINATING, MISSING]:
            self.assertEqual(self.roll({0: [first, OLD, OLD]}), (1, {}))
            self.assertIn("still waiting for set-0 ", self.errors)

    def test_a_broken_outdated_pod_goes_first_if_the_others_are_ready(self):
        self.assertEqual(self.roll({0: [OLD_DOWN, OLD_DOWN, OLD]}), (1, {}))
        self.assertEqual(self.roll({0: [OLD_DOWN, OLD, OLD], 32: [NEW_DOWN, OLD, OLD]}), (1, {30: 0}))

    def test_a_ready_data_node_is_evicted_only_from_a_healthy_cluster(self):
        self.assertEqual(self.roll({0: [OLD, NEW, NEW]}, HEALTHY_FROM_S="99"), (1, {}))
        self.assertIn("still waiting for a healthy cluster", self.errors)
        for exception in [{"IGNORE_HEALTH": "1"}, {"CONTROL_SET": "set"}]:
            self.assertEqual(self.roll({0: [OLD, NEW, NEW], 32: [NEW] * 3}, HEALTHY_FROM_S="99", **exception), (0, {30: 0}))
        self.assertEqual(self.roll({0: [OLD_DOWN, NEW, NEW], 32: [NEW] * 3}, HEALTHY_FROM_S="99"), (0, {30: 0}))

    def test_the_timeout_counts_from_the_end_of_a_slow_start(self):
        timeline = {0: [OLD, NEW, NEW_DOWN], 140: [OLD, NEW, NEW], 172: [NEW] * 3}
        self.assertEqual(self.roll(timeline, STARTING_UNTIL_S="120"), (0, {170: 0}))
        self.assertEqual(self.roll(timeline, STARTING_UNTIL_S="20"), (1, {}))

    def test_a_refused_eviction_is_retried(self):
        self.assertEqual(self.roll({0: [OLD, NEW, NEW], 52: [NEW] * 3}, BUDGET_FROM_S="50"), (0, {50: 0}))

    def test_a_change_that_the_controller_has_not_seen_is_not_complete(self):
        self.assertEqual(self.roll({0: [OLD] * 3}, OBSERVED="1", WANTED="old"), (1, {}))
        self.assertIn("statefulset/set", self.errors)
