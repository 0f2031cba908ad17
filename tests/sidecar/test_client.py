"""The Python client's calls for rows, with and without partitions."""

from __future__ import annotations

import asyncio

from ruvector_cluster import AsyncClient, ConfigError, Invalid
from sidecars import SidecarCluster, SidecarTest
from support.waiting import DEADLINE_S


class RowCalls(SidecarTest):
    @classmethod
    def new_cluster(cls) -> SidecarCluster:
        return SidecarCluster(nodes=1, num_shards=2)

    def test_rows_of_default(self) -> None:
        rows, values = self.cluster.client.rows_in("default"), {"7": 3, "a/b?": None, "ü": {"x": [1]}}
        self.assertEqual(rows.put_many(values), 3)
        self.assertEqual([rows.get(key, "absent") for key in (7, "a/b?", "other")], [3, None, "absent"])
        self.assertEqual(dict(rows.scroll(page_size=2)), values)
        self.assertEqual(len(rows.query({}).results), 2)
        self.assertRaisesRegex(ConfigError, r"rows\[0\].*\(key, value\)", rows.put_many, [{"key": "a", "value": 1}])
        self.assertRaisesRegex(Invalid, r"rows\[1\]", rows.put_many, [("7", 3), ("bad", {"do": "error in validate"})])
        rows.delete(7)
        self.assertEqual((rows.delete_many(["a/b?", "ü"]), list(rows.scroll())), (2, []))

    def test_calls_cover_only_their_tenant(self) -> None:
        async def run() -> None:
            async with AsyncClient(self.cluster.seeds, timeout=DEADLINE_S, deadline=DEADLINE_S) as client:
                await client.create_collection("tenants", {}, num_shards=1, partition_separator="/")
                rows = client.rows_in("tenants")
                acme = rows.partition("acme")
                await rows.put("acme2/1", 0)
                await acme.put_many({"acme/1": 2, "acme/2": 1})
                self.assertEqual([hit["key"] for hit in (await acme.query({}, top=9)).results], ["acme/2", "acme/1"])
                self.assertEqual([row async for row in acme.scroll(page_size=1)], [("acme/1", 2), ("acme/2", 1)])
                await acme.delete("acme/1")
                self.assertEqual((await acme.get("acme/1"), await acme.get("acme/2"), await acme.delete_all()), (None, 1, 1))
                self.assertEqual([row async for row in rows.scroll()], [("acme2/1", 0)])

        asyncio.run(run())
