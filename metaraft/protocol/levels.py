"""Computes the feature level that the cluster must have to accept a command. Does no I/O.

An older release ignores the fields of a command that it does not know. It would apply a newer command in the older way,
and its rows would differ from the rows of the other members. So every addition declares the level that introduced it,
and a command that uses the addition enters the log only at that level.

| addition | declaration |
|---|---|
| a command | `level_min = 2` in its class |
| a field of a command, a result, a row, or a struct inside one | `added: ClassVar = {"acl": 2}` in its class |
| a checksum algorithm | an entry in `ADDED_ALGORITHMS` |
| a kind of IAM entity | an entry in `ENTITY_KIND_LEVELS` |
| a kind of target | an entry in `TARGET_KIND_LEVELS` |

An added field follows all older fields, and its default selects the behaviour of earlier releases. While the field has
its default it needs no level, and `metaraft.rows.encoding` omits it from the row.
"""

from collections.abc import Callable, Iterable
from functools import cache
from typing import Any, TypeAliasType, get_args

from msgspec import NODEFAULT, Struct
from msgspec.structs import fields, replace

from metaraft.protocol.commands import AnyCommand
from metaraft.protocol.commands.disks import RegisterDisk
from metaraft.protocol.compression import COMPRESSION_FEATURE_LEVEL
from metaraft.protocol.iam.model import ENTITY_KIND_LEVELS, EntityKind
from metaraft.protocol.model import ADDED_ALGORITHMS, CODING_LEVEL, Checksum, ChecksumAlgorithm, ChunkRef, ErasureCoded
from metaraft.protocol.struct_functions import compile_struct_function, differs_from_default_source, tuple_fields
from metaraft.protocol.targets import TARGET_KIND_LEVELS, TargetKind

type _LevelFunction = Callable[[Any], int]
"""A function that returns the feature level that a value requires."""

_LITERAL_LEVELS = {**ADDED_ALGORITHMS, **ENTITY_KIND_LEVELS, **TARGET_KIND_LEVELS}


def required_feature_level(command: AnyCommand) -> int:
    """Return the lowest feature level that supports the command and all fields and values that it uses."""
    return _level_functions[type(command)](command)


@cache
def fields_added_in_later_levels(kind: type[Struct]) -> list[tuple[str, object, int]]:
    """Return the name, default and feature level of each field that was added to a struct after its first release, in
    field order."""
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


def fields_containing_type(kind: type[Struct], wanted: Callable[[object], bool]) -> list[str]:
    """Return the names of the struct's fields whose type satisfies `wanted`, or contains such a type at any depth."""

    def contains(annotation: object) -> bool:
        if wanted(annotation):
            return True
        if isinstance(annotation, type) and issubclass(annotation, Struct):
            return bool(fields_containing_type(annotation, wanted))
        return any(
            map(contains, [annotation.__value__] if isinstance(annotation, TypeAliasType) else get_args(annotation))
        )

    return [field.name for field in fields(kind) if contains(field.type)]


class _FeatureLevelFunctionCache(dict[type, _LevelFunction]):
    """Maps each type to the function that computes the feature level of its values. Each function is generated on first
    use."""

    def __missing__(self, kind: type) -> _LevelFunction:
        rule = self[kind] = _compile_level_function(kind) if issubclass(kind, Struct) else lambda _: 1
        return rule


def _highest_required_feature_level(values: Iterable[object]) -> int:
    level = 1
    for value in values:
        if (needed := _level_functions[type(value)](value)) > level:
            level = needed
    return level


def _may_require_feature_level(annotation: object) -> bool:
    return annotation in (ChecksumAlgorithm, EntityKind, TargetKind, ChunkRef) or hasattr(annotation, "added")


@cache
def _compile_level_function(kind: type[Struct]) -> _LevelFunction:
    """Generate a function that returns the feature level that an instance of `kind` requires. For speed, it checks only
    the fields that can require a level."""
    names, added, tuples = kind.__struct_fields__, fields_added_in_later_levels(kind), tuple_fields(kind)
    assert names[len(names) - len(added) :] == tuple(name for name, _, _ in added), "added fields follow all others"
    checksums = [field.name for field in fields(kind) if field.type == dict[ChecksumAlgorithm, Checksum]]
    lines = [f"level = {getattr(kind, 'level_min', 1)}"]
    lines += [
        f"if {differs_from_default_source(name, default)}: level = max(level, {since})"
        for name, default, since in added
    ]
    if hasattr(kind, "level_min") and "scheme" in names:
        lines.append(f"if isinstance(value.scheme, Coded): level = max(level, {CODING_LEVEL})")
    for name in fields_containing_type(kind, _may_require_feature_level):
        if name in checksums:
            lines.append(f"if not has_none_added(value.{name}): level = max(level, highest(value.{name}))")
        else:
            lines.append(f"for inner in value.{name}:" if name in tuples else f"if inner := value.{name}:")
            lines.append("    if (needed := rules[type(inner)](inner)) > level: level = needed")
    used = {
        "rules": _level_functions,
        "highest": _highest_required_feature_level,
        "Coded": ErasureCoded,
        "has_none_added": {*ADDED_ALGORITHMS}.isdisjoint,
    }
    return compile_struct_function(
        kind, [*lines, "return level"], used | {f"default_{name}": default for name, default, _ in added}
    )


def _feature_level_of_register_disk(command: RegisterDisk) -> int:
    """Return the feature level that a `RegisterDisk` requires. `down_since_ms` and `seat` do not count, because the
    state machine ignores them and existing releases send them at level 1."""
    return _compile_level_function(RegisterDisk)(RegisterDisk(replace(command.disk, down_since_ms=None, seat=b"")))


_level_functions = _FeatureLevelFunctionCache(
    {
        tuple: _highest_required_feature_level,
        dict: lambda items: _highest_required_feature_level((*items, *items.values())),
        str: lambda word: _LITERAL_LEVELS.get(word, 1),
        ChunkRef: lambda ref: 1 if type(ref.stored) is int else COMPRESSION_FEATURE_LEVEL,
        RegisterDisk: _feature_level_of_register_disk,
    }
)
