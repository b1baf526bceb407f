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

An added field follows all older fields, and its default means what the program did before. While the field has its
default it needs no level, and `metaraft.rows.encoding` leaves it out of the row.
"""

from collections.abc import Callable
from functools import cache
from typing import Any, TypeAliasType, get_args

from msgspec import NODEFAULT, Struct
from msgspec.structs import fields, replace

from metaraft.protocol.commands import AnyCommand
from metaraft.protocol.commands.disks import RegisterDisk
from metaraft.protocol.iam.model import ADDED_KINDS, EntityKind
from metaraft.protocol.model import ADDED_ALGORITHMS, CODING_LEVEL, Checksum, ChecksumAlgorithm, Coded

_ADDED_WORDS = {**ADDED_ALGORITHMS, **ADDED_KINDS}


def version_needed(command: AnyCommand) -> int:
    """The lowest feature level that covers everything in the command."""
    if type(command) is RegisterDisk:
        # The state machine ignores these two fields here, and released programs send them at level 1.
        command = RegisterDisk(replace(command.disk, down_since_ms=None, seat=b""))
    level = max(command.level_min, CODING_LEVEL if isinstance(getattr(command, "scheme", None), Coded) else 1)
    values: list[Any] = [command]
    for value in values:  # the list grows as the loop runs: recursion took twice as long (measured)
        kind: type = type(value)
        if kind is tuple:
            values += value
        elif (to_check := _fields_to_check(kind)) is not None:
            added, checksums, nested = to_check
            for name, default, since in added:
                if getattr(value, name) != default:
                    level = max(level, since)
            for name in checksums:
                for algorithm in getattr(value, name):
                    if algorithm in ADDED_ALGORITHMS:
                        level = max(level, ADDED_ALGORITHMS[algorithm])
            for name in nested:
                values.append(getattr(value, name))
        elif kind is dict:
            values += (*value, *value.values())
        elif kind is str:
            level = max(level, _ADDED_WORDS.get(value, 1))
    return level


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
def _fields_to_check(kind: type) -> tuple[list[tuple[str, object, int]], list[str], list[str]] | None:
    """The added fields of a struct, its dicts of checksums, and its other fields that may contain additions; None for
    other types. The remaining fields are skipped, so the cost does not grow with the number of chunks in a command."""
    if not issubclass(kind, Struct):
        return None
    checksums = [field.name for field in fields(kind) if field.type == dict[ChecksumAlgorithm, Checksum]]
    nested = fields_containing(kind, lambda one: one is ChecksumAlgorithm or one is EntityKind or hasattr(one, "added"))
    return added_fields(kind), checksums, [name for name in nested if name not in checksums]
