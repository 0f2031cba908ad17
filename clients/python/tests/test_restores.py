"""The map of a cluster that is restored more than once."""

from __future__ import annotations

import unittest

from ruvector_cluster.decode import decode
from ruvector_cluster.errors import BadAnswer
from ruvector_cluster.held import HeldMap
from ruvector_cluster.model import ShardMap
from test_map import map_at


class Restores(unittest.TestCase):
    def test_only_a_later_restore_replaces_a_map_of_the_same_generation(self) -> None:
        held = HeldMap()
        for revision, cluster_id in [(100, "c-r100-0a"), (200, "c-r200-0b")]:
            held.install(decode(ShardMap, map_at(revision, cluster_id=cluster_id)), "a node")
        for cluster_id in ["c-r100-0a", "c", "other-r300-0c"]:
            with self.assertRaises(BadAnswer):
                held.install(decode(ShardMap, map_at(300, cluster_id=cluster_id)), "a node")
        self.assertEqual(held.version(), (1, 200))
