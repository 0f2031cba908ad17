"""Maps a key to its shard: XXH64 with seed 0 over the key's UTF-8 bytes, then jump consistent hash, then one bit for each cut.
In a partitioned collection, the hash is that of the key's partition, except at a cut that spreads this partition.

docs/reference/hashing.md in the repository is the specification. All clients and nodes must compute the same shard for a key, so the
results must never change. The functions are pure.
"""

from __future__ import annotations

import struct
from typing import Mapping, Optional, Sequence

_MASK = 0xFFFF_FFFF_FFFF_FFFF
_P1 = 0x9E37_79B1_85EB_CA87
_P2 = 0xC2B2_AE3D_27D4_EB4F
_P3 = 0x1656_67B1_9E37_79F9
_P4 = 0x85EB_CA77_C2B2_AE63
_P5 = 0x27D4_EB2F_1656_67C5

_STRIPE, _WORD, _HALF_WORD = struct.Struct("<4Q"), struct.Struct("<Q"), struct.Struct("<I")

#: The names of these functions in the shard map (`key_hash` and `shard_hash` of `GET /v1/map`).
KEY_HASH = "xxh64"
SHARD_HASH = "jump"


def xxh64(data: bytes, seed: int = 0) -> int:
    """XXH64 of `data`: an integer from 0 to 2^64 - 1."""
    length, at = len(data), 0
    if length >= 32:
        acc, at = _stripes(data, seed)
    else:
        acc = seed + _P5
    acc = (acc + length) & _MASK
    # The rotations are inlined, since a call costs more than they do. Each is masked only after the following multiplication.
    while at + 8 <= length:
        word = _WORD.unpack_from(data, at)[0] * _P2 & _MASK
        acc ^= (word << 31 | word >> 33) * _P1 & _MASK
        acc = ((acc << 27 | acc >> 37) * _P1 + _P4) & _MASK
        at += 8
    if at + 4 <= length:
        acc ^= _HALF_WORD.unpack_from(data, at)[0] * _P1 & _MASK
        acc = ((acc << 23 | acc >> 41) * _P2 + _P3) & _MASK
        at += 4
    for byte in data[at:]:
        acc ^= byte * _P5 & _MASK
        acc = (acc << 11 | acc >> 53) * _P1 & _MASK
    acc = ((acc ^ (acc >> 33)) * _P2) & _MASK
    acc = ((acc ^ (acc >> 29)) * _P3) & _MASK
    return acc ^ (acc >> 32)


def _stripes(data: bytes, seed: int) -> tuple[int, int]:
    """Consumes all complete 32-byte stripes. Returns the accumulator and the number of bytes consumed."""
    lanes = [(seed + _P1 + _P2) & _MASK, (seed + _P2) & _MASK, seed & _MASK, (seed - _P1) & _MASK]
    end = len(data) - len(data) % 32
    for words in _STRIPE.iter_unpack(memoryview(data)[:end]):
        lanes = [_round(lane, word) for lane, word in zip(lanes, words)]
    one, two, three, four = lanes
    acc = (_rotl(one, 1) + _rotl(two, 7) + _rotl(three, 12) + _rotl(four, 18)) & _MASK
    for lane in lanes:
        acc = ((acc ^ _round(0, lane)) * _P1 + _P4) & _MASK
    return acc, end


def _round(acc: int, word: int) -> int:
    acc = (acc + word * _P2) & _MASK
    return (acc << 31 | acc >> 33) * _P1 & _MASK


def _rotl(value: int, bits: int) -> int:
    return ((value << bits) | (value >> (64 - bits))) & _MASK


def jump_hash(hash_: int, buckets: int) -> int:
    """Computes the jump consistent hash (Lamping and Veach, 2014): a bucket from 0 to `buckets` - 1.

    The division and the multiplication use IEEE doubles, as in the published code; all operands convert exactly. Raises ValueError if
    `buckets` is below 1.
    """
    if buckets < 1:
        raise ValueError(f"jump hash needs at least 1 bucket, not {buckets}")
    bucket, following = 0, 0
    while following < buckets:
        bucket = following
        hash_ = (hash_ * 2_862_933_555_777_941_757 + 1) & _MASK
        following = int((bucket + 1) * (2_147_483_648.0 / ((hash_ >> 33) + 1)))
    return bucket


def hash_of_key(key: str) -> int:
    """Returns the XXH64 of the key's UTF-8 bytes, without Unicode normalization. The empty key is valid.

    Raises UnicodeEncodeError if the key can't be encoded as UTF-8 (lone surrogates).
    """
    return xxh64(key.encode("utf-8"))


def shard_of_key(key: str, num_shards: int, cuts: Optional[Mapping[int, Sequence[int]]] = None, *, collection: int = 0) -> int:
    """Returns the shard of `key`. `cuts` is the result of `ShardMap.cuts`.

    Without `cuts`, the result is the key's shard before any split: an integer from 0 to `num_shards` - 1. For a named collection, pass
    its id as `collection`, which is added to that integer, and its own `num_shards` and `MapCollection.cuts`.

    A partitioned collection needs `shard_of_partitioned_key` instead.

    Raises UnicodeEncodeError as `hash_of_key` does, and ValueError if `num_shards` is below 1.
    """
    bits = hash_of_key(key)
    shard = collection + jump_hash(bits, num_shards)
    while cuts and shard in cuts:
        for into in cuts[shard]:
            moves, bits = bits & 1, bits >> 1
            if moves:
                shard = into
                break
        else:
            break
    return shard


def shard_of_partitioned_key(
    key: str, num_shards: int, cuts: Mapping[int, Sequence[int]], spreads: Mapping[int, int], *, collection: int, separator: str
) -> int:
    """Returns the shard of `key` in a partitioned collection. `cuts` and `spreads` are those of its `MapCollection`.

    It does not validate the key: one without `separator` counts as a partition's name. Raises as `shard_of_key` does.
    """
    partition = hash_of_key(key.partition(separator)[0])
    shard, depth = collection + jump_hash(partition, num_shards), 0
    # Few partitions are spread, so the key's own hash is computed on demand.
    own: Optional[int] = None
    while True:
        for into in cuts.get(shard, ()):
            bits = partition
            if spreads.get(into) == partition:
                bits = own = hash_of_key(key) if own is None else own
            moves, depth = (bits >> depth) & 1, depth + 1
            if moves:
                shard = into
                break
        else:
            return shard


def shards_of_partition(
    partition: str, num_shards: int, cuts: Mapping[int, Sequence[int]], spreads: Mapping[int, int], *, collection: int
) -> list[int]:
    """Returns the shards that may have keys of `partition`, in ascending order. Otherwise like `shard_of_partitioned_key`."""
    hash_ = hash_of_key(partition)
    shards, pending = [], [(collection + jump_hash(hash_, num_shards), 0)]
    while pending:
        shard, first_depth = pending.pop()
        for depth, into in enumerate(cuts.get(shard, ()), first_depth):
            if spreads.get(into) == hash_:
                pending.append((into, depth + 1))
            elif (hash_ >> depth) & 1:
                pending.append((into, depth + 1))
                break
        else:
            shards.append(shard)
    return sorted(shards)
