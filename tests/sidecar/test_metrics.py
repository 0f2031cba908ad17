"""The metrics of each collection, and the log of slow searches."""

from __future__ import annotations

from contextlib import closing
from http.client import HTTPConnection

from ruvector_cluster import AliasChange
from sidecars import SidecarCluster, SidecarTest
from support.waiting import wait_for


class Metrics(SidecarTest):
    @classmethod
    def new_cluster(cls) -> SidecarCluster:
        return SidecarCluster(nodes=2, num_shards=1, flags=["--slow-search", "200ms"])

    def test_series_follow_a_collection_until_its_purge(self) -> None:
        client, api = self.cluster.client, self.cluster.primary(0).api
        docs = client.create_collection("docs", {}, num_shards=1)
        client.change_aliases([AliasChange("live", None, "docs")])
        for name in ("docs", "live", f"%40{docs.id}"):
            api.of(name).write({name: 1})
        self.assertEqual(api.of("live").send("POST", "query", {"query": {"do": "error"}}).status, 422)
        self.assertEqual(api.of("absent").send("GET", "rows/a").status, 404)

        self.assertEqual(api.metric('node_collection_request_duration_seconds_count{collection="docs",operation="write"}'), 3)
        self.assertEqual(api.metric('node_collection_errors_total{collection="docs",operation="search",cause="client"}'), 1)
        wait_for("the copy's size", lambda: api.metric('node_collection_vectors{collection="docs"}') == 3)
        self.assertGreater(api.metric('node_collection_memory_bytes{collection="docs"}'), 1e6)
        self.assertNotRegex(api.call("GET", "/metrics"), '"(live|absent|@)')

        client.change_aliases([AliasChange("live", "docs", None)])
        client.drop_collection("docs")
        wait_for("the new label", lambda: f'"@{docs.id}"' in api.call("GET", "/metrics"))
        client.drop_collection(f"@{docs.id}", grace_ms=0)
        wait_for("the end of the series", lambda: f'"@{docs.id}"' not in api.call("GET", "/metrics"))
        self.assertNotIn('"docs"', api.call("GET", "/metrics"))

    def test_slow_query_is_logged_with_its_node_although_the_client_left(self) -> None:
        primary, gateway = self.cluster.primary(0), self.cluster.replica(0)
        with closing(HTTPConnection(gateway.addr, timeout=2)) as connection, self.assertRaises(TimeoutError):
            connection.request("POST", "/v1/query", '{"query": {"do": "hang"}}', {"Content-Type": "application/json"})
            connection.getresponse()
        wait_for("the log", lambda: "slow search collection=default" in gateway.log())
        self.assertRegex(gateway.log(), rf"collection=default took_ms=\d+ slowest_node={primary.name} slowest_node_ms=\d{{3}}")
        cancelled = 'node_collection_errors_total{collection="default",operation="search",cause="cancelled"}'
        wait_for("the error", lambda: gateway.api.metric(cancelled) == 1)
