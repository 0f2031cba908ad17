"""A user's code, for `mypy --strict`; it is never run. Each `type: ignore` marks a mistake that mypy has to find."""

from __future__ import annotations

import dataclasses
from typing import AsyncIterator, Optional
from uuid import uuid4

import numpy as np
from typing_extensions import assert_type

from ruvector_cluster import (
    AliasChange, AsyncClient, Client, Collection, CollectionRecord, CollectionState, Hit, MapNode, Migration, MigrationPhase, Node, Page,
    Placement, Point, Route, Search, SearchResult, Settings, Shard, SplitPhase, Strategy, UpdateResult, WatchEvent, WithoutQuorum,
)


def plain_strings_are_taken(client: Client, text: str) -> str:
    client.shards(status=text)
    client.health(wait_for=text)
    client.rebalance(strategy=text)
    client.set_settings(without_quorum=text)
    client.put_policy(dataclasses.replace(client.policy(), strategy=text))
    dataclasses.replace(client.migration(1), phase=text, kind=text)
    return MapNode("a:1", None, None, text).status


def fields_are_literals(client: Client) -> bool:
    assert_type(client.migration(1).phase, MigrationPhase)
    assert_type(client.policy().strategy, Strategy)
    assert_type(client.collection("docs").state, CollectionState)
    assert_type(client.settings().without_quorum, WithoutQuorum)
    if split := client.shard(1).split:
        assert_type(split.phase, SplitPhase)
    return client.migration(1).phase == "finished"  # type: ignore[comparison-overlap]


def ids_of_several_types_are_taken(client: Client) -> None:
    assert_type(Point(1, [1.0]).id, str)
    client.vectors.put_many([Point(uuid4(), [1.0]), {"id": 1, "vector": [1.0]}])
    client.vectors.delete_many([1, "a", uuid4(), np.int64(1)])
    client.vectors.get(1.0)  # type: ignore[arg-type]


async def asyncio_calls_are_precise() -> None:
    async with AsyncClient("a:1") as client, client.watch() as watch:
        assert_type(await client.migrate(1, to="d2", if_epoch=3), Migration)
        assert_type(await client.routes(["k"]), list[Route])
        assert_type(client.nodes(rack="r1"), AsyncIterator[Node])
        assert_type(await client.vectors.get("a"), Optional[Point])
        assert_type(await client.vectors.search([1, 2.5], k=3), tuple[Hit, ...])
        assert_type(await client.vectors.delete_many(node.id async for node in client.nodes()), int)
        assert_type(await client.vectors.get("a", consistency="stale"), Optional[Point])
        assert_type(await client.set_settings(without_quorum="serve"), Settings)
        assert_type(await client.set_settings(split_bytes=None, split_hot=True), Settings)
        assert_type(await client.split_shard(1, if_epoch=3), Shard)
        await client.set_settings(split_bytes="1GiB")  # type: ignore[arg-type]
        assert_type(await client.vectors.put_array(["a"], [[1.0]], [{"n": 1}]), int)
        assert_type(await client.vectors.search_partial([1], 1, filter={"n": {"$gt": 0}}), SearchResult)
        assert_type(await client.vectors.search_many([Search([1], 1, exact=True)]), tuple[SearchResult, ...])
        assert_type(await client.vectors.get_many(["a"]), dict[str, Point])
        assert_type(client.vectors.scroll({"n": 1}), AsyncIterator[Point])
        assert_type(await client.vectors.scroll_page(), Page)
        assert_type(await client.vectors.update([1, 2], set={"n": 1}, unset=["m"]), UpdateResult)
        assert_type(await client.vectors.update_where({"n": 1}, replace=None), int)
        await client.vectors.delete_where(None)  # type: ignore[arg-type]
        await client.vectors.search([1], 1, consistency="eventual")  # type: ignore[arg-type]
        assert_type(await client.create_collection("docs", {"dimensions": 3}, placement=Placement({"disk": ["ssd"]})), Collection)
        assert_type(await client.change_aliases([AliasChange("live", to="docs")]), tuple[Collection, ...])
        assert_type(client.collections(dropped=True), AsyncIterator[Collection])
        assert_type(await client.vectors_in("live").resolve(), CollectionRecord)
        assert_type(await client.vectors_in("live").search([1], 1), tuple[Hit, ...])
        assert_type(await client.vectors_in("live").partition("acme").count(), int)
        assert_type(await client.rows_in("live").partition(7).put_many({"7/a": 1}), int)
        client.vectors_in("live").partition(None)  # type: ignore[arg-type]
        await client.undrop_collection("docs")  # type: ignore[arg-type]
        async for event in watch:
            assert_type(event, WatchEvent)
        await client.migrate("1", "d2")  # type: ignore[arg-type]
        client.nodes(shelf="r1")  # type: ignore[call-arg]
        client.pause()  # type: ignore[unused-coroutine]
