"""A LangChain vector store. It needs the extra `langchain`, and the rest of the package never imports it.

A document is one point. Its text is a field of the point's metadata, beside the document's own fields, so filters need no prefix.
The asynchronous methods are those of LangChain's base class, which run the blocking ones on threads.
"""

from __future__ import annotations

import math
import re
import warnings
from contextlib import suppress
from copy import copy
from typing import Any, Callable, Iterable, Iterator, Literal, Mapping, NoReturn, Optional, Sequence, Union
from uuid import uuid4

try:
    import numpy
    from langchain_core.documents import Document
    from langchain_core.embeddings import Embeddings
    from langchain_core.runnables.config import run_in_executor
    from langchain_core.vectorstores import VectorStore, VectorStoreRetriever
    from langchain_core.vectorstores.utils import maximal_marginal_relevance
except ModuleNotFoundError as error:
    raise ModuleNotFoundError(f"{error}: install the extra `langchain`, or run `pip install langchain-core numpy`") from error

from .aio import AsyncClient
from .client import Client
from .errors import ConfigError, Conflict, NoCollection
from .filters import with_id_prefix
from .ids import PointId, is_one_id
from .model import Filter, Hit, Point
from .model.collections import DEFAULT_COLLECTION
from .partitions import prefix_of
from .paths import number
from .rows import checked_id
from .writes import Marker

__all__ = ["RuvectorStore"]

#: Converts a score to a similarity, by metric. Some stores, such as FAISS, apply the last formula to the squared distance.
_SIMILARITY: Mapping[str, Callable[[float], float]] = {
    "cosine": lambda score: 1 - score,
    "dot": lambda score: -score,
    "euclidean": lambda score: 1 - score / math.sqrt(2),
}

#: LangChain's name for the search that takes a minimum relevance.
_THRESHOLD_SEARCH = "similarity_score_threshold"

#: The arguments of the searches that a retriever runs.
_SEARCH_OPTIONS = frozenset(("k", "filter", "max_score", "exact", "ef", "consistency", "fetch_k", "lambda_mult", "score_threshold"))

#: The other names that data nodes accept for a metric.
_METRIC_ALIASES = {"l2": "euclidean", "euclid": "euclidean", "ip": "dot"}

#: The separator of a partitioned collection that `from_texts` creates.
_SEPARATOR = "/"

#: Matches the arguments by which other stores select a tenant, such as `tenant_id` and `partition_names`.
_TENANT_ARGUMENT = re.compile("tenant|namespace|partition|shard_?key|routing", re.IGNORECASE)

_TENANT_ADVICE = "for one tenant of a partitioned collection, use RuvectorStore(client, embedding, collection=..., partition=TENANT)"

#: How long `from_texts` waits for a collection that another process is creating.
_CREATION_WAIT_MS = 60_000


class RuvectorStore(VectorStore):
    """The documents of one collection, which must exist. `from_texts` and `from_documents` create it if necessary.

    The caller closes `client`. `text_key` is the metadata field that holds a document's text. `relevance_score_fn` replaces the
    conversion of a score to a relevance between 0 and 1.

    `partition` binds the store to one tenant of a partitioned collection, and must not be None or "". The document `doc-1` is then the
    point `acme/doc-1`: the store adds and removes that prefix, also in conditions on `$id`, so tenants may use the same ids.

    Searches take `filter`, `max_score`, `exact`, `ef` and `consistency`, as `Vectors.search` does. Methods raise as those of `Vectors`.
    """

    def __init__(
        self,
        client: Union[Client, AsyncClient],
        embedding: Embeddings,
        *,
        collection: str = DEFAULT_COLLECTION,
        partition: Union[PointId, Literal[Marker.OMITTED]] = Marker.OMITTED,
        text_key: str = "page_content",
        relevance_score_fn: Optional[Callable[[float], float]] = None,
        **unknown: NoReturn,
    ) -> None:
        _refuse_unknown(unknown)
        vectors = _blocking(client).vectors_in(collection)
        self._vectors = vectors if partition is Marker.OMITTED else vectors.partition(partition)
        self._embedding = embedding
        self._text_key = text_key
        self._relevance_score_fn = relevance_score_fn

    @classmethod
    def from_texts(
        cls,
        texts: list[str],
        embedding: Embeddings,
        metadatas: Optional[list[dict[Any, Any]]] = None,
        *,
        ids: Optional[Sequence[Optional[PointId]]] = None,
        client: Union[Client, AsyncClient, None] = None,
        collection: str = DEFAULT_COLLECTION,
        metric: Optional[str] = None,
        batch_size: int = 1_000,
        **kwargs: Any,
    ) -> RuvectorStore:
        """Returns a store with these texts added. `client` is required, and further arguments go to the constructor.

        If the named `collection` does not exist, it is created with the embedding's dimensions and with `metric`, by default cosine.
        With a `partition`, it gets the separator "/". If it exists, a `metric` other than its own raises ConfigError.
        """
        if client is None:
            raise ConfigError("client is missing: give client=Client(address)")
        store = cls(client, embedding, collection=collection, **kwargs)
        try:
            store._vectors.resolve()
        except NoCollection:
            config = {"dimensions": len(embedding.embed_query("dimensions")), "metric": "cosine" if metric is None else metric}
            separator = None
            if store._vectors._partition is not None:
                # A name that doesn't fit must not leave a collection behind.
                prefix_of(store._vectors._partition, _SEPARATOR)
                separator = _SEPARATOR
            # Another process may have been faster.
            with suppress(Conflict):
                _blocking(client).create_collection(collection, config, partition_separator=separator)
            _blocking(client).collection(collection, wait_ms=_CREATION_WAIT_MS)
        if metric is not None:
            actual = store._metric()
            if _canonical(metric) != actual:
                raise ConfigError(
                    f"metric is {metric!r}, but the collection {collection!r} exists with the metric {actual!r}: "
                    "leave out `metric`, or name a new `collection`"
                )
        store.add_texts(texts, metadatas, ids=ids, batch_size=batch_size)
        return store

    @property
    def embeddings(self) -> Embeddings:
        return self._embedding

    def add_texts(
        self,
        texts: Iterable[str],
        metadatas: Optional[list[dict[Any, Any]]] = None,
        *,
        ids: Optional[Sequence[Optional[PointId]]] = None,
        batch_size: int = 1_000,
        **kwargs: Any,
    ) -> list[str]:
        """Writes or replaces documents, and returns their ids. A missing id becomes a random UUID.

        It embeds `batch_size` texts at a time, and streams and fails as `Vectors.put_many` does with a generator.
        """
        _refuse_unknown(kwargs)
        for name, given in (("texts", texts), ("metadatas", metadatas), ("ids", ids)):
            # Iterating over a string would yield one item for each character.
            if isinstance(given, (str, bytes)):
                raise ConfigError(f"{name} is a {type(given).__name__}: give a list with one item for each document")
        texts, metadatas = list(texts), [] if metadatas is None else list(metadatas)
        for name, column in (("metadatas", metadatas or None), ("ids", ids)):
            if column is not None and len(column) != len(texts):
                raise ConfigError(f"the length of {name} is {len(column)}, but that of texts is {len(texts)}: give one for each text")
        if number("batch_size", batch_size) == 0:
            raise ConfigError("batch_size is 0: give a positive integer")
        point_ids = [checked_id(uuid4() if id is None else id) for id in ([None] * len(texts) if ids is None else ids)]
        fields = [self._fields(text, metadata) for text, metadata in zip(texts, metadatas or [{}] * len(texts))]
        self._vectors.put_many(map(Point, self._whole_ids(point_ids), self._embed(texts, batch_size), fields))
        return point_ids

    def get_by_ids(self, ids: Sequence[PointId], /) -> list[Document]:
        """Returns the documents that exist, in the order of `ids`."""
        return self._documents(list(self._vectors.get_many(self._whole_ids(ids), with_vector=False).values()))

    def delete(self, ids: Optional[Sequence[PointId]] = None, *, filter: Optional[Filter] = None, **kwargs: Any) -> bool:
        """Deletes the documents with these `ids`, or those that match `filter`. Unlike some stores, it requires one of the two."""
        _refuse_unknown(kwargs)
        if ids is not None and filter is None:
            self._vectors.delete_many(self._whole_ids(ids))
        elif ids is None and filter is not None:
            self._vectors.delete_where(self._whole_filter(filter))
        else:
            owner = "Vectors" if self._vectors._partition is None else f"Vectors.partition({self._vectors._partition!r})"
            raise ConfigError(f"give either `ids` or `filter`; to delete all documents, call `{owner}.delete_all`")
        return True

    def similarity_search(self, query: str, k: int = 4, filter: Optional[Filter] = None, **kwargs: Any) -> list[Document]:
        """Returns the `k` nearest documents, nearest first."""
        return self.similarity_search_by_vector(self._embedding.embed_query(query), k, filter=filter, **kwargs)

    async def asimilarity_search(self, query: str, k: int = 4, filter: Optional[Filter] = None, **kwargs: Any) -> list[Document]:
        return await super().asimilarity_search(query, k, filter=filter, **kwargs)

    def similarity_search_by_vector(
        self, embedding: list[float], k: int = 4, filter: Optional[Filter] = None, **kwargs: Any
    ) -> list[Document]:
        """Like `similarity_search`, for an embedded query."""
        return self._documents(self._search(embedding, k, filter, **kwargs))

    async def asimilarity_search_by_vector(
        self, embedding: list[float], k: int = 4, filter: Optional[Filter] = None, **kwargs: Any
    ) -> list[Document]:
        return await super().asimilarity_search_by_vector(embedding, k, filter=filter, **kwargs)

    def similarity_search_with_score(
        self, query: str, k: int = 4, filter: Optional[Filter] = None, **kwargs: Any
    ) -> list[tuple[Document, float]]:
        """Like `similarity_search`, with each document's score. That is a distance: lower is nearer."""
        hits = self._search(self._embedding.embed_query(query), k, filter, **kwargs)
        return [(document, hit.score) for document, hit in zip(self._documents(hits), hits)]

    def max_marginal_relevance_search(
        self, query: str, k: int = 4, fetch_k: int = 20, lambda_mult: float = 0.5, filter: Optional[Filter] = None, **kwargs: Any
    ) -> list[Document]:
        """Chooses `k` of the `fetch_k` nearest documents. `lambda_mult` ranges from 0, the most diverse, to 1, the most similar."""
        embedding = self._embedding.embed_query(query)
        return self.max_marginal_relevance_search_by_vector(embedding, k, fetch_k, lambda_mult, filter=filter, **kwargs)

    def max_marginal_relevance_search_by_vector(
        self,
        embedding: list[float],
        k: int = 4,
        fetch_k: int = 20,
        lambda_mult: float = 0.5,
        filter: Optional[Filter] = None,
        **kwargs: Any,
    ) -> list[Document]:
        """Like `max_marginal_relevance_search`, for an embedded query."""
        hits = self._search(embedding, max(k, fetch_k), filter, with_vector=True, **kwargs)
        chosen = maximal_marginal_relevance(numpy.array(embedding), [list(hit.vector or ()) for hit in hits], lambda_mult, k)
        return self._documents([hits[index] for index in chosen])

    def as_retriever(self, **kwargs: Any) -> VectorStoreRetriever:
        """Returns a retriever for the store's documents. Does no I/O.

        A search's options, such as `filter` and `k`, may also be given outside `search_kwargs`. LangChain would ignore them there.
        Any other unknown argument, such as `tenant`, raises TypeError.
        """
        search_kwargs = dict(kwargs.pop("search_kwargs", None) or {})
        for name in _SEARCH_OPTIONS.intersection(kwargs):
            if name in search_kwargs:
                raise TypeError(f"as_retriever got {name!r} both as an argument and in `search_kwargs`: give only one")
            search_kwargs[name] = kwargs.pop(name)
        retriever = super().as_retriever(search_kwargs=search_kwargs, **kwargs)
        for name in kwargs:
            if name not in vars(retriever):
                raise TypeError(f"as_retriever takes no {name!r}: select documents by `filter`; {_TENANT_ADVICE}")
        return retriever

    def _whole_ids(self, ids: Sequence[PointId]) -> Sequence[PointId]:
        """Converts the ids of documents to those of points. `Vectors` refuses what is not a list."""
        prefix = self._vectors._binding().prefix()
        return [prefix + checked_id(id) for id in ids] if prefix and not is_one_id(ids) else ids

    def _whole_filter(self, filter: Filter) -> Filter:
        prefix = self._vectors._binding().prefix()
        return with_id_prefix(filter, prefix) if prefix else filter

    def _metric(self) -> str:
        """It is not cached, since an alias may move to a collection with another metric."""
        if self._vectors._partition is None:
            return self._vectors.info().metric
        # `info` would make a tenant depend on another tenant's shard, and `resolve` on a control node.
        return _canonical(self._vectors._binding().record().config.get("metric") or "euclidean")

    def _select_relevance_score_fn(self) -> Callable[[float], float]:
        if self._relevance_score_fn is not None:
            return self._relevance_score_fn
        metric = self._metric()
        if metric not in _SIMILARITY:
            raise ConfigError(f"this client knows no relevance for the metric {metric!r}: give `relevance_score_fn`")
        return lambda score: min(1.0, max(0.0, _SIMILARITY[metric](score)))

    def _similarity_search_with_relevance_scores(self, query: str, k: int = 4, **kwargs: Any) -> list[tuple[Document, float]]:
        if self._vectors._partition is None:
            return super()._similarity_search_with_relevance_scores(query, k, **kwargs)
        # The cached map may lag behind an alias, so the metric must be that of the collection that has served the search.
        store = copy(self)
        store._vectors = self._vectors._for_one_call()
        scored = store.similarity_search_with_score(query, k, **kwargs)
        relevance = store._select_relevance_score_fn()
        return [(document, relevance(score)) for document, score in scored]

    async def _asimilarity_search_with_relevance_scores(self, query: str, k: int = 4, **kwargs: Any) -> list[tuple[Document, float]]:
        # The base class would request the metric on the event loop.
        return await run_in_executor(None, self._similarity_search_with_relevance_scores, query, k, **kwargs)

    def _embed(self, texts: list[str], batch_size: int) -> Iterator[list[float]]:
        for start in range(0, len(texts), batch_size):
            batch = texts[start : start + batch_size]
            vectors = self._embedding.embed_documents(batch)
            if len(vectors) != len(batch):
                raise ConfigError(f"the embedding returned {len(vectors)} vectors for {len(batch)} texts")
            yield from vectors

    def _fields(self, text: str, metadata: Optional[Mapping[str, Any]]) -> dict[str, Any]:
        if metadata is not None and not isinstance(metadata, Mapping):
            raise ConfigError(f"a document's metadata is a {type(metadata).__name__}: give a list of dicts as `metadatas`")
        if metadata and self._text_key in metadata:
            raise ConfigError(f"a document's metadata has the field {self._text_key!r}, which holds its text: give another `text_key`")
        return {**(metadata or {}), self._text_key: text}

    def _search(self, embedding: list[float], k: int, filter: Optional[Filter], **kwargs: Any) -> Sequence[Hit]:
        _refuse_tenant(kwargs)
        if "score_threshold" in kwargs:
            # It is a distance in some stores, and a similarity in others.
            raise TypeError(
                "a plain search takes no `score_threshold`: give a distance as `max_score`, or use "
                f"a retriever with the search type {_THRESHOLD_SEARCH!r} for a relevance"
            )
        # Other stores fetch this many hits and filter them afterwards. Here the filter applies first.
        kwargs.pop("fetch_k", None)
        filter = None if filter is None else self._whole_filter(filter)
        return self._vectors.search(embedding, k, filter=filter, with_metadata=True, **kwargs)

    def _documents(self, points: Sequence[Union[Point, Hit]]) -> list[Document]:
        """Warns if a point lacks its text. Raises ConfigError if all points of the collection do."""
        lacking = [point for point in points if self._text_key not in (point.metadata or {})]
        if lacking:
            if len(lacking) == len(points) and not self._has_any_text():
                raise ConfigError(
                    f"no point has the field {self._text_key!r}: name the field with the documents' text by `text_key`; "
                    f"point {lacking[0].id!r} has {list(lacking[0].metadata or {})!r:.200}"
                )
            warnings.warn(f"some documents are empty, since their points lack the field {self._text_key!r}: check `text_key`", stacklevel=3)
        return list(map(self._document, points))

    def _has_any_text(self) -> bool:
        # A stale read is available whenever the caller's own read was.
        has_text = {self._text_key: {"$exists": True}}
        return any(self._vectors.scroll(has_text, with_metadata=False, with_vector=False, page_size=1, partial=True, consistency="stale"))

    def _document(self, point: Union[Point, Hit]) -> Document:
        """Another program may have written the point, so its text may be missing or not a string."""
        fields = dict(point.metadata or {})
        text = fields.pop(self._text_key, None)
        partition = self._vectors._partition
        id = point.id if partition is None else point.id[len(partition) + 1 :]
        return Document(id=id, page_content="" if text is None else str(text), metadata=fields)


def _canonical(metric: str) -> str:
    return _METRIC_ALIASES.get(metric.lower(), metric.lower())


def _blocking(client: Union[Client, AsyncClient]) -> Client:
    if not isinstance(client, (Client, AsyncClient)):
        raise ConfigError(f"client is a {type(client).__name__}: give a Client or an AsyncClient")
    return client._client if isinstance(client, AsyncClient) else client


def _refuse_tenant(kwargs: Mapping[str, Any]) -> None:
    for name in kwargs:
        if _TENANT_ARGUMENT.search(name):
            raise TypeError(f"unexpected keyword argument {name!r}: {_TENANT_ADVICE}")


def _refuse_unknown(kwargs: Mapping[str, Any]) -> None:
    """Ignoring an argument of another store, such as a namespace, would change the wrong documents."""
    _refuse_tenant(kwargs)
    if kwargs:
        raise TypeError(f"unexpected keyword argument {next(iter(kwargs))!r}")
