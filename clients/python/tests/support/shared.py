"""One cluster for all tests that cause no fault and use collections of their own."""

from __future__ import annotations

import atexit
import itertools
import unittest
from functools import lru_cache
from typing import Any, Optional

from ruvector_cluster import Client

from .cluster import VectorCluster
from .waiting import DEADLINE_S

_NUMBERS = itertools.count()


@lru_cache(maxsize=None)
def _cluster() -> VectorCluster:
    cluster = VectorCluster()
    atexit.register(cluster.close)
    cluster.start()
    return cluster


class SharedCluster(unittest.TestCase):
    def setUp(self) -> None:
        self.seed = _cluster().seeds[0]
        self.client = Client(self.seed, timeout=DEADLINE_S, deadline=DEADLINE_S)
        self.addCleanup(self.client.close)

    def new_name(self) -> str:
        return f"c{next(_NUMBERS)}"

    def new_collection(self, dimensions: int = 2, partition_separator: Optional[str] = None, **config: Any) -> str:
        """Creates a collection, which is dropped after the test, and returns its name."""
        config["dimensions"] = dimensions
        name = self.client.create_collection(self.new_name(), config, num_shards=2, partition_separator=partition_separator).name
        self.addCleanup(self.client.drop_collection, name, grace_ms=0, wait_ms=0)
        return name
