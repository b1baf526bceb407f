"""Commands as they are in the log."""

import msgspec

from metaraft.protocol.commands import AnyCommand
from metaraft.protocol.iam.model import Acl
from metaraft.protocol.model import Version, Which


class ObjectName(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The newest version of a key, or the one that `which` names."""

    bucket: str
    key: str
    which: Which | None = None


type ObjectAccess = tuple[str, Acl | None, dict[str, str]] | None
"""What access to a version can depend on: its owner, ACL and tags. None: there is no such version."""

type Objects = tuple[tuple[ObjectName, ObjectAccess], ...]


def access_of(version: Version | None) -> ObjectAccess:
    """What access to a version can depend on."""
    return None if version is None else (version.owner, version.acl, version.tags)


class Envelope(msgspec.Struct, frozen=True, array_like=True):
    """One command in the log. `key` is 16 bytes, unique per command. `buckets`: names and ids of buckets that a
    decision outside the log was based on; if such a name has another bucket or none now, the command is refused
    (NoSuchBucket). `access_revision`: the one of the rules by which the command was authorized; if another one is in
    force now, the command does not take effect (AccessChanged). 0: it was not authorized by such rules.
    `objects`: those that the authorization depended on, as they were; the same if one is different now."""

    version: int
    space: int
    key: bytes
    not_after_ms: int
    command: AnyCommand
    buckets: tuple[tuple[str, int], ...] = ()
    access_revision: int = 0
    objects: Objects = ()


class Batch(msgspec.Struct, frozen=True, array_like=True):
    """One Raft entry: commands in order, with one state time, set by the leader that proposed it."""

    state_time_ms: int
    envelopes: tuple[msgspec.Raw, ...]
