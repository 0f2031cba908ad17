"""examples/sidecar/ruvector passes `check`, and serves three nodes. scripts/test-sidecar.sh installs its npm package."""

from __future__ import annotations

import math
import os
import random
import re
import shutil
import signal
import subprocess
import tempfile
import unittest
from contextlib import suppress

from sidecars import EXAMPLES, SidecarCluster, SidecarTest, write_request
from support.cluster import REPOSITORY, program
from support.ports import PortPair
from support.waiting import DEADLINE_S, wait_for

EXAMPLE = EXAMPLES / "ruvector"


class Guide(unittest.TestCase):
    def test_commands_print_what_the_page_shows(self) -> None:
        page = (REPOSITORY / "docs/start/ruvector.md").read_text()
        ports = {port: PortPair() for port in ("7001", "7101", "7102", "7103")}
        for pair in ports.values():
            self.addCleanup(pair.close)
        script = "".join(re.findall(r"```sh\n(.*?)```", page, re.S))
        script = re.sub("|".join(ports), lambda port: ports[port[0]].addr.split(":")[1], script)
        env = {**os.environ, "PATH": f"{program('ruvector-sidecar').parent}:{os.environ['PATH']}"}
        with tempfile.TemporaryDirectory() as folder, tempfile.TemporaryFile("w+") as file:
            shutil.copytree(EXAMPLE, folder, dirs_exist_ok=True)
            with subprocess.Popen(["bash", "-ec", script], cwd=folder, env=env, stdout=file, stderr=file, start_new_session=True) as bash:
                try:
                    bash.wait(8 * DEADLINE_S)
                finally:
                    with suppress(ProcessLookupError):
                        os.killpg(bash.pid, signal.SIGKILL)
            file.seek(0)
            output = file.read()
        self.assertEqual(bash.returncode, 0, output)
        self.assertNotIn("warning: queries miss rows", output)
        for shown in re.findall(r"```json\n(.*?)```", page, re.S):
            self.assertIn(shown, output)


class ThreeNodes(SidecarTest):
    @classmethod
    def new_cluster(cls) -> SidecarCluster:
        return SidecarCluster(["node", str(EXAMPLE / "index.js"), "3"], num_shards=3)

    def test_bad_input_is_refused(self) -> None:
        api = self.cluster.primary(0).api
        for bad in (None, {}, {"vector": [1]}, {"vector": [1, 2, "3"]}, {"vector": [1e30, 0, 0]}):
            self.assertEqual(api.send("POST", "rows", write_request({"a": bad})).status, 422, bad)
            self.assertEqual(api.send("POST", "query", {"query": bad}).status, 422, bad)
        for bad in ({"k": 0}, {"k": 1e12}, {"filter": {}}):
            self.assertEqual(api.send("POST", "query", {"query": {"vector": [1, 2, 3], **bad}}).status, 422, bad)

    def test_neighbours_survive_changes_a_move_and_the_loss_of_all_indexes(self) -> None:
        rng, api = random.Random(1), self.cluster.primary(0).api
        for _ in range(2):
            rows = {f"k{number}": {"vector": [rng.random() for _ in range(3)], "metadata": number} for number in range(600)}
            api.write(rows)
        api.delete(list(rows)[200:])
        rows = dict(list(rows.items())[:200])

        def check_neighbours() -> None:
            found = 0
            for row in list(rows.values())[:20]:
                distances = {key: math.dist(row["vector"], other["vector"]) for key, other in rows.items()}
                hits = api.query({"vector": row["vector"], "k": 10}, top=10)
                self.assertEqual(len({hit["key"] for hit in hits}), 10)
                for hit in hits:
                    self.assertAlmostEqual(hit["score"], distances[hit["key"]], places=4)
                    self.assertEqual(hit["metadata"], rows[hit["key"]]["metadata"])
                    found += distances[hit["key"]] <= sorted(distances.values())[9]
            self.assertGreaterEqual(found, 180)

        check_neighbours()
        target = self.cluster.other_than(self.cluster.primary(0), self.cluster.replica(0))
        self.assertEqual(self.cluster.finish(self.cluster.migrate(0, target)).phase, "done")
        check_neighbours()
        for sidecar in self.cluster.sidecars.values():
            sidecar.kill_program()
        wait_for("the new indexes", lambda: api.send("POST", "query", {"query": {"vector": [0, 0, 0]}}).status == 200)
        check_neighbours()

    def test_rows_that_are_written_often_or_share_a_vector_are_found(self) -> None:
        api, vector = self.cluster.primary(0).api, [50, 50, 50]
        twins = {f"twin{number}": {"vector": [-50, -50, -50]} for number in range(300)}
        self.addCleanup(api.delete, ["busy", *twins])
        api.write(twins)
        self.assertEqual({hit["key"] for hit in api.query({"vector": [-50, -50, -50], "k": 300}, top=300)}, set(twins))
        for views in range(100):
            if views % 2:
                api.delete(["busy"])
            api.write({"busy": {"vector": vector, "metadata": views}})
            self.assertEqual(api.query({"vector": vector, "k": 1}, top=1), [{"key": "busy", "score": 0, "metadata": views}])

    def test_rows_that_share_a_direction_are_found_by_cosine(self) -> None:
        self.cluster.client.create_collection("angles", {"dimensions": 3, "metric": "cosine"}, num_shards=1)
        api = self.cluster.primary(0).api.of("angles")
        multiples = {f"times{factor}": {"vector": [factor, 2 * factor, 3 * factor]} for factor in range(1, 301)}
        api.write({**multiples, "other": {"vector": [3, 2, 1]}})
        self.assertEqual({hit["key"] for hit in api.query({"vector": [1, 2, 3], "k": 300}, top=300)}, set(multiples))
        self.assertEqual([hit["key"] for hit in api.query({"vector": [3, 2, 1], "k": 1}, top=1)], ["other"])
