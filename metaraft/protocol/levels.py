"""Computes the feature level that the cluster must be at to accept a command. Pure.

A program drops the fields of a command that it does not know. It would apply a newer command in the older way, and its
rows would differ from those of the other members. So every addition declares the level that introduced it, and a
command that uses the addition enters the log only at that level.

| addition | declaration |
|---|---|
| a command | `level_min = 2` in its class |
| a field of a command, a result, a row, or a struct inside one | `added: ClassVar = {"acl": 2}` in its class |
| a checksum algorithm | an entry in `ADDED_ALGORITHMS` |
| a kind of IAM entity | an entry in `ADDED_KINDS` |
| a kind of target | an entry in `ADDED_TARGET_KINDS` |

An added field follows all older fields, and its default means what the program did before. While the field has its
default it needs no level, and `metaraft.rows.encoding` leaves it out of the row.
"""

from collections.abc import Callable
from functools import cache
from operator import attrgetter
from typing import Any, TypeAliasType, get_args

from msgspec import NODEFAULT, Struct
from msgspec.structs import fields, replace

from metaraft.protocol.commands import AnyCommand
from metaraft.protocol.commands.disks import RegisterDisk
from metaraft.protocol.compression import COMPRESSION_LEVEL
from metaraft.protocol.iam.model import ADDED_KINDS, EntityKind
from metaraft.protocol.model import ADDED_ALGORITHMS, CODING_LEVEL, Checksum, ChecksumAlgorithm, ChunkRef, Coded
from metaraft.protocol.targets import ADDED_TARGET_KINDS, TargetKind

type _Getter = Callable[[Struct], tuple[object, ...]]

_ADDED_WORDS = {**ADDED_ALGORITHMS, **ADDED_KINDS, **ADDED_TARGET_KINDS}


def version_needed(command: AnyCommand) -> int:
    """The lowest feature level that covers everything in the command."""
    return command.level_min if _has_one_level(type(command)) else _level_by_fields(command)


@cache
def _has_one_level(kind: type[Struct]) -> bool:
    """Whether no field of such a command can need a higher level than the command itself."""
    return not ("scheme" in kind.__struct_fields__ or added_fields(kind) or fields_containing(kind, _may_be_added))


def _may_be_added(annotation: object) -> bool:
    return annotation in (ChecksumAlgorithm, EntityKind, TargetKind, ChunkRef) or hasattr(annotation, "added")


def _level_by_fields(command: AnyCommand) -> int:
    if type(command) is RegisterDisk:
        # The state machine ignores these two fields here, and released programs send them at level 1.
        command = RegisterDisk(replace(command.disk, down_since_ms=None, seat=b""))
    level = max(command.level_min, CODING_LEVEL if isinstance(getattr(command, "scheme", None), Coded) else 1)
    values: list[Any] = [command]
    for value in values:  # the list grows as the loop runs: recursion took twice as long (measured)
        kind: type = type(value)
        if kind is tuple:
            values += value
        elif kind is ChunkRef:
            level = max(level, 1 if value.frames is None else COMPRESSION_LEVEL)
        elif (to_check := _fields_to_check(kind)) is not None:
            added, defaults, checksums, nested = to_check
            if added(value) != defaults:
                used = [since for name, default, since in added_fields(kind) if getattr(value, name) != default]
                level = max(level, *used)
            for name in checksums:
                for algorithm in ADDED_ALGORITHMS.keys() & getattr(value, name):
                    level = max(level, ADDED_ALGORITHMS[algorithm])
            values += filter(None, nested(value))
        elif kind is dict:
            values += (*value, *value.values())
        elif kind is str:
            level = max(level, _ADDED_WORDS.get(value, 1))
    return level


@cache
def added_fields(kind: type[Struct]) -> list[tuple[str, object, int]]:
    """The name, default and level of each field that was added to a struct, in the order of the fields."""
    added = getattr(kind, "added", {})
    return [
        (
            field.name,
            field.default if field.default_factory is NODEFAULT else field.default_factory(),
            added[field.name],
        )
        for field in fields(kind)
        if field.name in added
    ]


def fields_containing(kind: type[Struct], wanted: Callable[[object], bool]) -> list[str]:
    """The fields of a struct whose type is a wanted type, or contains one at any depth."""

    def contains(annotation: object) -> bool:
        if wanted(annotation):
            return True
        if isinstance(annotation, type) and issubclass(annotation, Struct):
            return bool(fields_containing(annotation, wanted))
        return any(
            map(contains, [annotation.__value__] if isinstance(annotation, TypeAliasType) else get_args(annotation))
        )

    return [field.name for field in fields(kind) if contains(field.type)]


@cache
def _fields_to_check(kind: type) -> tuple[_Getter, tuple[object, ...], list[str], _Getter] | None:
    """The added fields of a struct and their defaults, its dicts of checksums, and its other fields that may contain
    additions; None for other types. The remaining fields are skipped."""
    if not issubclass(kind, Struct):
        return None
    checksums = [field.name for field in fields(kind) if field.type == dict[ChecksumAlgorithm, Checksum]]
    nested = fields_containing(kind, _may_be_added)
    added = {name: default for name, default, _ in added_fields(kind)}
    others = [name for name in nested if name not in checksums]
    return _getter([*added]), tuple(added.values()), checksums, _getter(others)


def _getter(names: list[str]) -> _Getter:
    """As `attrgetter`, which returns a tuple only for several names."""
    return attrgetter(*names) if len(names) > 1 else lambda value: tuple([getattr(value, name) for name in names])
