"""A client that was created before a fork, used in the parent and in its children."""

from __future__ import annotations

import ctypes
import multiprocessing
import os
import sys
import threading
import unittest
from typing import Any

from ruvector_cluster import Changes, Client, ClientClosed, Snapshot
from support.cluster import Cluster
from support.forking import Child
from support.scripted import Asked, Reply
from support.waiting import wait_for
from test_map import STREAM, change, events, map_at, snapshot
from test_parts import MIGRATION
from test_retry import PAUSED, Scripted

ASKED = 150

SHARED: Client  # Pool workers inherit it through the fork.


def migration_asked_for(asked: Asked) -> Reply:
    return Reply(200, {**MIGRATION, "id": int(asked.target.split("?")[0].rsplit("/", 1)[1])})


def wrong_answers(client: Client, first: int) -> int:
    """Counts the wrong responses to `ASKED` requests, each of which differs from the previous one."""
    return sum(client.migration(id_).id != id_ for id_ in range(first, first + ASKED))


class Connections(Scripted):
    def test_parent_and_children_get_their_own_responses(self) -> None:
        node = self.node(migration_asked_for)
        client = self.client(node.addr)
        client.migration(1)
        children = [Child(lambda n=n: wrong_answers(client, n * 1_000)) for n in range(3)]
        self.assertEqual(wrong_answers(client, 9_000), 0)
        self.assertEqual([child.answer() for child in children], [0, 0, 0])
        self.assertEqual(node.connections, 4, "the parent keeps its connection, and each child has one")

    def test_multiprocessing_workers_get_their_own_responses(self) -> None:
        global SHARED
        node = self.node(migration_asked_for)
        SHARED = client = self.client(node.addr)
        client.migration(1)
        with multiprocessing.get_context("fork").Pool(3) as pool:
            answers = pool.map_async(ask_shared, range(100, 400), chunksize=10)
            self.assertEqual(wrong_answers(client, 9_000), 0)
            self.assertEqual(answers.get(30), list(range(100, 400)))
            # Leaving `with` terminates the workers. If one holds the pool's lock at that moment, the test would hang.
            pool.close()
            pool.join()

    def test_closing_in_child_does_not_affect_parent(self) -> None:
        node = self.node(lambda asked: Reply(200, events(snapshot(5)), STREAM, length=1_000_000, stays_open=True)
                         if "/watch" in asked.target else PAUSED)
        with self.client(node.addr) as client:
            client.pause()
            watch = client.watch()
            next(watch)

            def close() -> bool:
                watch.close()
                client.close()
                with self.assertRaises(ClientClosed):
                    client.pause()
                return True

            self.assertTrue(Child(close).answer())
            before = node.connections
            client.pause()
            self.assertEqual(node.connections, before)

    def test_nested_fork_and_client_created_in_child(self) -> None:
        node = self.node(migration_asked_for)
        client = self.client(node.addr)
        client.migration(1)

        def work() -> list[int]:
            with Client(node.addr) as own:
                own.migration(2)
                grandchild = Child(lambda: wrong_answers(client, 1_000) + wrong_answers(own, 2_000))
                return [wrong_answers(client, 3_000), wrong_answers(own, 4_000), grandchild.answer()]

        self.assertEqual(Child(work).answer(), [0, 0, 0])

    def test_a_fork_while_other_threads_hold_every_lock(self) -> None:
        node = self.node(lambda asked: Reply(200, map_at(7)) if "/map" in asked.target else PAUSED)
        client = self.client(node.addr)
        client.route("k")
        caller, router = client._caller, client._router
        locks = [client._lock, caller.known._lock, caller.pool._lock, caller.closing._cond]  # type: ignore[attr-defined]
        locks += [router._reading, router._starting, router.held._lock]
        held, go = threading.Barrier(2), threading.Event()

        def hold() -> None:
            for lock in locks:
                lock.acquire()
            held.wait()
            go.wait()
            for lock in locks:
                lock.release()

        thread = threading.Thread(target=hold)
        thread.start()
        held.wait()
        child = Child(lambda: [client.route("k").revision, client.refresh(), client.pause(), client.close()])
        try:
            self.assertEqual(child.answer()[0], 7)
        finally:
            go.set()
            thread.join()

    @unittest.skipUnless(sys.platform == "linux", "another system's libc")
    def test_fork_that_bypasses_python_hooks(self) -> None:
        node = self.node(migration_asked_for)
        client = self.client(node.addr)
        client.migration(1)
        script = (
            "import sys; sys.path[:0] = {path!r}\n"
            "from test_forks import fork_unnoticed\n"
            "sys.exit(fork_unnoticed({addr!r}))"
        ).format(path=sys.path, addr=node.addr)
        # In a process without other threads: Python would wait for them in the child.
        status = os.spawnv(os.P_WAIT, sys.executable, [sys.executable, "-c", script])
        self.assertEqual(status, 0)


def ask_shared(id_: int) -> int:
    """Runs in a pool worker, with the parent's client."""
    return SHARED.migration(id_).id


def fork_unnoticed(addr: str) -> int:
    """Forks without Python's hooks, as servers written in C do. Reports the number of wrong responses."""
    with Client(addr) as client:
        client.migration(1)
        child = Child(lambda: wrong_answers(client, 1_000), ctypes.PyDLL(None).fork)
        return wrong_answers(client, 9_000) + child.answer()


class Streams(Scripted):
    def test_watch_resumes_in_child_after_last_returned_event(self) -> None:
        told = [snapshot(5), change(6), change(7), change(8)]

        def script(asked: Asked) -> Reply:
            after = int(asked.headers.get("last-event-id", 0))
            return Reply(200, events(*(event for event in told if event[1] > after)), STREAM, length=10**6, stays_open=True)

        client = self.client(self.node(script).addr)
        with client.watch() as watch, client.watch(from_revision=5) as other:
            self.assertEqual([next(watch).revision, next(watch).revision], [5, 6])
            child = Child(lambda: [next(watch).revision, next(watch).revision, next(other).revision])
            self.assertEqual([next(watch).revision, next(watch).revision, next(other).revision], [7, 8, 6])
            self.assertEqual(child.answer(), [7, 8, 6])


class Following(unittest.TestCase):
    """Against a real control node, which pushes changes as they happen."""

    def setUp(self) -> None:
        self.cluster = Cluster(control=1, data=0)
        self.addCleanup(self.cluster.close)
        self.cluster.control["n1"].start()
        self.client = Client(self.cluster.seeds)
        self.addCleanup(self.client.close)
        wait_for("a leader", lambda: self.client.cluster().leader)

    def revision_after(self, revision: int) -> int:
        """Sends no request, so the revision must have come from the follower."""
        return wait_for("a change", lambda: max(0, (self.client.freshness().revision or 0) - revision)) + revision

    def test_parent_and_child_see_changes_after_fork(self) -> None:
        self.client.follow()
        before = self.revision_after(0)
        children = [Child(lambda: self.revision_after(before)) for _ in range(2)]
        changed = self.client.pause()
        self.assertGreater(changed, before)
        self.assertGreaterEqual(self.revision_after(before), changed)
        self.assertEqual([child.answer() >= changed for child in children], [True, True])

    def test_child_respects_max_map_age(self) -> None:
        self.client.follow()
        before = self.revision_after(0)

        def route() -> int:
            wait_for("the map to be too old", lambda: (self.client._router.held.age_s() or 0.0) > 1.0)
            with Client(self.cluster.seeds) as other:
                changed = other.pause()
            return self.client.route("k").revision - changed

        self.assertEqual(Child(route).answer(), 0)
        self.assertGreater(self.revision_after(before), before)

    def test_watches_and_pagination_continue_in_parent_and_child(self) -> None:
        with self.client.watch() as watch:
            self.assertIsInstance(next(watch), Snapshot)
            members = self.client.members()

            def work() -> list[Any]:
                changes = next(event for event in watch if isinstance(event, Changes))
                return [changes.revision, [member.id for member in members]]

            child = Child(work)
            changed = self.client.pause()
            self.assertEqual(work(), [changed, ["n1"]])
            self.assertEqual(child.answer(), [changed, ["n1"]])
