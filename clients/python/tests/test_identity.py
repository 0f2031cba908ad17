"""Control nodes of another cluster, which took over an address."""

from __future__ import annotations

import tempfile
from pathlib import Path
from typing import Any, Callable, Union

from ruvector_cluster import BadAnswer, Client, ClusterError, OtherCluster, Snapshot, Unavailable
from support.clock import VirtualClock
from support.scripted import HANG_UP, Asked, Reply, ScriptedNode, nobody, problem
from support.waiting import wait_for
from test_map import STREAM, change, events, map_at, snapshot
from test_retry import PAUSED, Scripted


class Identity(Scripted):
    def member(self, cluster: str, answer: Callable[[Asked], Union[Reply, str]] = lambda _: PAUSED) -> ScriptedNode:
        """Acts like a current control node: sends its cluster id, and rejects requests for another cluster."""
        named = {"X-Cluster-Id": cluster}

        def script(asked: Asked) -> Union[Reply, str]:
            if asked.headers.get("x-cluster-id", cluster) != cluster:
                refusal = problem(421, "other_cluster", leader_url="http://127.0.0.1:1")
                return Reply(421, refusal.body, named)
            reply = answer(asked)
            return reply if isinstance(reply, str) else Reply(
                reply.status, reply.body, {**reply.headers, **named}, reply.length, reply.stays_open
            )

        return self.node(script)

    def client_of(self, *nodes: ScriptedNode, **options: Any) -> Client:
        """Returns a client that is bound to the first node's cluster."""
        client = self.client(nodes[0].addr, **options)
        client.pause()
        client._caller.known.learn([node.url for node in nodes], None)
        return client

    def test_requests_carry_the_first_responding_cluster_id(self) -> None:
        node = self.member("A")
        client = self.client(node.addr)
        for _ in range(3):
            client.pause()
        self.assertEqual([asked.headers.get("x-cluster-id") for asked in node.asked], [None, "A", "A"])

    def test_foreign_control_node_is_skipped(self) -> None:
        ours, theirs = self.member("A"), self.member("B")
        client = self.client_of(ours, theirs)
        ours.hang_up_on_all()
        for _ in range(4):
            client._caller.known._preferred = next(o for o in client._caller.known._origins if o.url == theirs.url)
            self.assertEqual(client.pause(), 5)
        self.assertEqual({asked.headers["x-cluster-id"] for asked in theirs.asked}, {"A"})
        self.assertEqual(len(ours.asked), 5)

    def test_only_foreign_nodes_fail_immediately_with_both_cluster_ids(self) -> None:
        said = ["A"]

        def script(asked: Asked) -> Reply:
            if asked.headers.get("x-cluster-id", said[0]) != said[0]:
                return Reply(421, problem(421, "other_cluster").body, {"X-Cluster-Id": said[0]})
            return Reply(200, PAUSED.body, {"X-Cluster-Id": said[0]})

        node = self.node(script)
        client = self.client(node.addr, deadline=60.0)
        client.pause()
        said[0] = "B"
        with tempfile.TemporaryDirectory() as folder:
            for call in [client.pause, client.health, client.watch().__next__, lambda: client.snapshot(Path(folder) / "b")]:
                with self.assertRaises(OtherCluster) as caught:
                    call()
                self.assertEqual((caught.exception.own, caught.exception.other), ("A", "B"))
                for named in ("cluster B", "to A", node.url):
                    self.assertIn(named, str(caught.exception))
        self.assertIsInstance(caught.exception, (BadAnswer, ClusterError))

    def test_client_switches_only_to_a_restore_of_its_cluster(self) -> None:
        named = {"X-Cluster-Id": "A"}
        node = self.node(lambda _: Reply(200, PAUSED.body, dict(named)))
        client = self.client_of(node)
        named.update({"X-Cluster-Id": "B", "X-Cluster-Restored-From": "A"})
        for _ in range(2):
            client.pause()
        self.assertEqual(node.asked[-1].headers["x-cluster-id"], "B")
        named["X-Cluster-Id"] = "C"
        with self.assertRaises(OtherCluster):
            client.pause()

    def test_client_waits_for_unreachable_nodes_despite_a_foreign_one(self) -> None:
        theirs = self.member("B")
        VirtualClock(self)
        client = self.client_of(self.member("A"), theirs, deadline=10)
        client._caller.known._seeds = ()
        client._caller.known.learn([theirs.url, f"http://{nobody()}"], None)
        with self.assertRaises(Unavailable) as caught:
            client.pause()
        self.assertIn("belongs to cluster B, not to A", caught.exception.attempts[theirs.url])

    def test_older_control_nodes_are_identified_by_their_maps(self) -> None:
        said = [map_at(7), map_at(8, cluster_id="another"), map_at(9)]
        node = self.node(lambda asked: Reply(200, said.pop(0)) if "/map" in asked.target else PAUSED)
        client = self.client(node.addr)
        client.route("k")
        with self.assertRaises(OtherCluster):
            client.refresh()
        self.assertEqual(client.pause(), 5, "an answer that names no cluster is taken")
        client.refresh()
        self.assertEqual(client.route("k").revision, 9)

    def test_watch_rejects_a_foreign_snapshot(self) -> None:
        streams = [events(snapshot(5)), events(snapshot(9, cluster_id="another")), events(change(6))]
        node = self.node(lambda _: Reply(200, streams.pop(0), STREAM) if streams else HANG_UP)
        with self.client(node.addr).watch() as watch:
            self.assertIsInstance(next(watch), Snapshot)
            self.assertEqual(next(watch).revision, 6)

    def test_follower_reports_its_last_error(self) -> None:
        ours = self.member("A", lambda asked: Reply(200, events(snapshot(5)), STREAM) if "/watch" in asked.target else PAUSED)
        client = self.client(ours.addr)
        client.pause()
        client._caller.identity._met["id"] = "Z"
        client.follow()
        wait_for("the follower to say so", lambda: "cluster A" in (client.freshness().last_error or ""))
