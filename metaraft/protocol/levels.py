"""The version of each command: the feature level that the cluster must be at to accept it. Pure.

A program drops the fields of a command that it does not know, so it would apply a newer command in the older way, and
its rows would differ from those of other members. Therefore every addition, a field or a value, raises the version of
the commands that carry it, and these enter the log only at that level. All other commands stay at version 1, and work
at every level.
"""

from collections.abc import Callable, Iterable, Iterator
from typing import Any

import msgspec

from metaraft.protocol.commands import AnyCommand
from metaraft.protocol.commands.buckets import CreateBucket, DeleteBucket, SetScheme
from metaraft.protocol.commands.chunks import Convert, DropSurplus
from metaraft.protocol.commands.disks import ChangeDisk, NoteDown, RegisterDisk, RemoveDisk, ReplaceDisk
from metaraft.protocol.commands.objects import CopyObject, PutObject, SetAcl
from metaraft.protocol.commands.steward import CountUnderReplicated, ReportRepair
from metaraft.protocol.commands.uploads import CompleteUpload, CopyPart, CreateUpload, PutPart
from metaraft.protocol.iam.commands import (
    AddAccessKey,
    AddUser,
    AttachPolicy,
    ChangeAccessKey,
    ChangePolicyVersion,
    ChangeRole,
    CreateGroup,
    CreatePolicy,
    CreatePolicyVersion,
    CreateRole,
    CreateUser,
    DeleteEntity,
    RenameEntity,
    ReplaceSealedSecrets,
    ReportKeyUse,
    SetBoundary,
    SetInlinePolicy,
    SetMembership,
    TagEntity,
)
from metaraft.protocol.iam.model import AccessKey, User
from metaraft.protocol.model import Parts

_COMMANDS_OF_2 = (
    ReplaceDisk,
    ChangeDisk,
    RemoveDisk,
    NoteDown,
    ReportRepair,
    CountUnderReplicated,
    DropSurplus,
    SetScheme,
    Convert,
    SetAcl,
    AttachPolicy,
    ChangeAccessKey,
    ChangePolicyVersion,
    ChangeRole,
    CreateGroup,
    CreatePolicy,
    CreatePolicyVersion,
    CreateRole,
    CreateUser,
    DeleteEntity,
    RenameEntity,
    ReplaceSealedSecrets,
    ReportKeyUse,
    SetBoundary,
    SetInlinePolicy,
    SetMembership,
    TagEntity,
)
"""Commands added in version 2."""

_FIELDS_OF_2: dict[type[Any], tuple[str, ...]] = {
    CreateBucket: ("region",),
    DeleteBucket: ("with_uploads",),
    PutObject: ("acl",),
    CopyObject: ("acl",),
    CreateUpload: ("acl",),
    AddAccessKey: ("account",),
    User: ("account", "path", "attached", "groups", "boundary", "tags"),
    AccessKey: ("active", "expires_ms", "description", "policy", "used"),
}
"""Fields added in version 2. Their defaults mean what version 1 did."""

_ALGORITHMS_OF_1 = frozenset({"MD5", "SHA256", "BLAKE3", "CRC64NVME", "CRC32", "CRC32C", "SHA1"})
"""Checksum algorithms of version 1; all others were added in version 2."""


def _of_put_object(command: PutObject) -> Iterator[str]:
    yield from command.checksums
    if isinstance(command.body, Parts):
        for part in command.body.parts:
            yield from part.checksums


_ALGORITHMS: dict[type[Any], Callable[[Any], Iterable[str]]] = {
    PutObject: _of_put_object,
    CopyObject: lambda command: command.checksums,
    CreateUpload: lambda command: () if command.checksum is None else command.checksum[:1],
    PutPart: lambda command: command.part.checksums,
    CopyPart: lambda command: command.checksums,
    CompleteUpload: lambda command: command.checksums,
}
"""The checksum algorithms in a command."""


def _default(field: msgspec.structs.FieldInfo) -> Any:
    return field.default if field.default_factory is msgspec.NODEFAULT else field.default_factory()


_ADDED = {
    kind: tuple((field.name, _default(field)) for field in msgspec.structs.fields(kind) if field.name in names)
    for kind, names in _FIELDS_OF_2.items()
}


def _has_additions(value: Any) -> bool:
    """Whether a command, or a value in one, has fields of version 2 that are not as their defaults."""
    return any(getattr(value, name) != default for name, default in _ADDED.get(type(value), ()))


def version_needed(command: AnyCommand) -> int:
    """The lowest version that covers everything in the command."""
    kind = type(command)
    if kind in _COMMANDS_OF_2 or _has_additions(command):
        return 2
    if isinstance(command, RegisterDisk) and command.disk.address:
        return 2
    if isinstance(command, AddUser | AddAccessKey) and _has_additions(command.key):
        return 2
    if isinstance(command, AddUser) and _has_additions(command.user):
        return 2
    algorithms = _ALGORITHMS.get(kind)
    if algorithms is not None and not _ALGORITHMS_OF_1.issuperset(algorithms(command)):
        return 2
    return 1
