"""Commands that create, use and rotate a named key."""

from msgspec.structs import replace

from metaraft.protocol.commands.buckets import CreateBucket
from metaraft.protocol.commands.named_keys import (
    AddNamedKey,
    Rewrap,
    RewrapKeys,
    RotateNamedKey,
)
from metaraft.protocol.encryption import Encryption
from metaraft.protocol.locks import BucketLock
from metaraft.protocol.model import Inline
from metaraft.protocol.named_keys import KeyVersion, WrappedKey
from metaraft.protocol.queries.named_keys import FindOutdatedKeys
from tests.metaraft.metadata import COPIES, Metadata, put

ID, OTHER_ID = "a" * 32, "b" * 32


def with_key(lock: BucketLock | None = None) -> Metadata:
    meta = Metadata()
    meta.do(CreateBucket("b", "", COPIES, lock=lock))
    meta.do(AddNamedKey("k", ID, KeyVersion(1, b"one")))
    return meta


def wrapped(version: int = 1, name: str = "k", key_id: str = ID, sealed: bytes = b"sealed") -> WrappedKey:
    return WrappedKey(sealed, name, key_id, version)


def put_under(key: str, under: WrappedKey):
    return replace(put(key), body=Inline(b"data", seal=b"seal"), encryption=Encryption("kms", under))


def rotate(number: int) -> RotateNamedKey:
    return RotateNamedKey("k", ID, KeyVersion(number, b"newer"))


def rewrap_all(meta: Metadata, newest: int, rows_max: int = 10_000) -> int:
    cursor, count = b"", 0
    while cursor is not None:
        found = meta.ask(FindOutdatedKeys({ID: newest}, cursor), rows_max=rows_max)
        rewraps = tuple(Rewrap(row, one.key_wrapped_by_named_key, wrapped(newest)) for row, one in found.rows.items())
        meta.do(RewrapKeys(rewraps))
        cursor, count = found.cursor, count + len(rewraps)
    return count
