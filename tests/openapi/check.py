"""What scripts/test-openapi.sh runs: check.py WORK_DIR [OPTION OF SCHEMATHESIS]..."""

import json
import os
import subprocess
import sys
import time
import urllib.request
from contextlib import closing
from pathlib import Path

import data_node
from support.cluster import VectorCluster
from support.secure import SecureCluster

HERE = Path(__file__).resolve().parent


def read_with_a_generated_client(url):
    generate = ["openapi-python-client", "generate", "--path", "openapi.json", "--meta", "none", "--output-path", "generated"]
    subprocess.run([*generate, "--fail-on-warning"], check=True)
    sys.path.append(os.getcwd())
    from generated import Client
    from generated.api.default import events_list, map_get, nodes_list, shards_list, splits_start, status_status
    from generated.models import SplitRequest

    with Client(base_url=url) as client:
        shard_map = map_get.sync(client=client)
        assert len(shard_map.shards) == shard_map.num_shards == 6, shard_map
        assert all(shard_map.nodes[shard.primary].addr for shard in shard_map.shards), shard_map
        assert [node.id for node in nodes_list.sync(client=client, rack="r2").nodes] == ["d2"]
        assert status_status.sync(client=client).control_nodes[0].leads
        assert events_list.sync(client=client, kind="founded").events
        assert splits_start.sync(0, client=client, body=SplitRequest()).id == 0
        deadline = time.monotonic() + 30
        while shards_list.sync(client=client, splitting=True).shards:
            assert time.monotonic() < deadline, "the split did not end"
            time.sleep(0.1)
        assert [(shard.id, shard.from_) for shard in map_get.sync(client=client).split_off] == [(6, 0)]
        route_drain_and_watch(client)
    print("a generated client routes, reads the map, drains and watches", flush=True)


def route_drain_and_watch(client):
    from generated.api.default import map_get, nodes_drain, shards_route, watch_watch
    from generated.models import DrainRequest

    shard_map, route = map_get.sync(client=client), shards_route.sync(client=client, key="fox")
    assert route.primary.addr == shard_map.nodes[route.primary.id].addr, route
    assert nodes_drain.sync(route.primary.id, client=client, body=DrainRequest()).intent == "draining"
    revision, changes, deadline = shard_map.revision, [], time.monotonic() + 60
    while not any(change.type_ == "node" and change.intent == "drained" for change in changes):
        assert time.monotonic() < deadline, "the watch did not show the end of the drain"
        polled = watch_watch.sync(client=client, from_=revision, wait_ms=1_000)
        revision = polled.revision
        changes += [change for event in polled.events for change in event.changes]
    primaries = [change.primary for change in changes if change.type_ == "shard" and change.id == route.shard]
    assert primaries[-1] != route.primary.id, primaries


def fuzz(cluster, scheme, *options):
    command = ["schemathesis", "--config-file", HERE / "schemathesis.toml", "run", "openapi.json"]
    environment = {**os.environ, "SCHEMATHESIS_HOOKS": str(HERE / "hooks.py"), "OWN_URL": f"http://{cluster.seeds[0]}"}
    if subprocess.run([*command, "--url", f"{scheme}://{cluster.seeds[0]}", *options, *sys.argv[2:]], env=environment).returncode:
        sys.exit("schemathesis has findings")


os.chdir(sys.argv[1])
with closing(VectorCluster()) as cluster:
    cluster.start()
    urllib.request.urlretrieve(f"http://{cluster.seeds[0]}/openapi.json", "openapi.json")
    subprocess.run(["openapi-spec-validator", "openapi.json"], check=True)
    arguments = cluster.data["d1"].args
    data_node.check(arguments[arguments.index("--listen") + 1])
    # This splits a shard, and the examples above count the shards.
    read_with_a_generated_client(f"http://{cluster.seeds[0]}")
    # They would connect to the addresses of made-up nodes.
    for node in cluster.data.values():
        node.kill()
    fuzz(cluster, "http")

# An open cluster refuses the routes of security. The certificate names the cluster, and not its address.
with closing(SecureCluster()) as cluster:
    cluster.start()
    bearer = f"Authorization: Bearer {json.loads(cluster.admin.read_text())['token']}"
    fuzz(cluster, "https", "--tls-verify=false", "-H", bearer, "--include-path-regex", "tokens|security|certificate|roster|rekey")
