"""Finds the structs in a type, and draws seeded values of a type."""

import typing
from functools import cache
from math import inf
from random import Random
from types import NoneType, UnionType
from typing import Any

import msgspec

fields = cache(msgspec.structs.fields)


def structs_in(kind: Any) -> set[type[msgspec.Struct]]:
    """All structs in a type, at any depth."""
    if isinstance(kind, typing.TypeAliasType):
        return structs_in(kind.__value__)
    if isinstance(kind, type) and issubclass(kind, msgspec.Struct):
        return {kind}.union(*(structs_in(field.type) for field in fields(kind)))
    return set().union(*map(structs_in, typing.get_args(kind)))


def drawn(kind: Any, draw: Random, level: float = inf) -> Any:
    """A random value of the type. Defaults, zeros and empty values are frequent, because encoders treat them apart.
    Fields that were added after `level` keep their defaults."""
    if isinstance(kind, typing.TypeAliasType):
        return drawn(kind.__value__, draw, level)
    origin, inner = typing.get_origin(kind), typing.get_args(kind)
    if origin in (UnionType, typing.Union):
        return drawn(draw.choice(inner), draw, level)
    if origin is typing.Literal:
        return draw.choice(inner)
    if origin is dict:
        return {drawn(inner[0], draw, level): drawn(inner[1], draw, level) for _ in range(draw.randrange(3))}
    if origin is list:
        return [drawn(inner[0], draw, level) for _ in range(draw.randrange(3))]
    if origin is tuple:
        return tuple(
            drawn(item, draw, level) for item in (inner[:1] * draw.randrange(3) if inner[-1] is ... else inner)
        )
    if issubclass(kind, msgspec.Struct):
        share = draw.choice((0.0, 0.2, 0.8))
        known = [field for field in fields(kind) if getattr(kind, "added", {}).get(field.name, 1) <= level]
        chosen = [field for field in known if field.required or draw.random() < share]
        return kind(**{field.name: drawn(field.type, draw, level) for field in chosen})
    samples = {
        NoneType: [None],
        bool: [False, True],
        int: [0, 1, 300, 1 << 40],
        str: ["", "/", "ü", "SHA512"],
        bytes: [b"", b"\0", b"x" * 16],
    }
    return draw.choice(samples[kind])
