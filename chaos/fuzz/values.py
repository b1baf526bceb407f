"""Generates random values of the message types that nodes exchange, so that fuzzing covers every command and query."""

from collections.abc import Sequence
from functools import cache
from random import Random
from typing import Any

import msgspec
from msgspec import inspect

_INTEGERS = (0, 0, 1, 1, 2, 3, 7, 100, 1 << 16, 1 << 31, 1 << 32, (1 << 63) - 1, 1 << 63, (1 << 64) - 1, -1, -(1 << 63))
_TEXTS = (
    *("bucket", "bucket", "other", "key", "key", "key/a", "root", "amy", "Enabled", "chunk-1", "chunk-2", "meta-1"),
    *("", "/", "\0", "é\U0001f600", "x" * 1024, "0" * 32, "{}", "text/plain", "us-east-1"),
)
_VALUES_BY_FIELD_NAME: dict[str, Sequence[Any]] = {
    "bucket": ("bucket",),
    "canonical_id": ("id-1", "id-2"),
    "content_type": ("text/plain",),
    "key": ("key", "key/a"),
    "owner": ("root", "amy"),
    "name": ("bucket", "amy"),
    "user": ("amy",),
}
"""The preferred values for string fields with these names, so that random commands refer to the same few buckets, keys
and users."""

_IDS = tuple(bytes([number]) * 32 for number in range(4))
_LENGTHS = (0, 1, 1, 2, 3)
_SIMPLE: dict[type[inspect.Type], Sequence[Any]] = {
    inspect.BoolType: (False, True),
    inspect.FloatType: (0.0, -1.5, 1e300, float("nan"), float("inf")),
    inspect.NoneType: (None,),
    inspect.StrType: _TEXTS,
}


class RandomValueGenerator:
    """Generates random values of `msgspec` types, with a limit on the nesting depth."""

    def __init__(self, random: Random) -> None:
        self._random = random

    def generate(self, kind: Any) -> Any:
        """Return a random value that `msgspec` encodes as the type `kind`."""
        return self._generate_value(_cached_type_info(kind), 0)

    def _generate_value(self, kind: inspect.Type, depth: int) -> Any:
        random = self._random
        match kind:
            case inspect.StructType():
                fields = [field for field in kind.fields if field.required or random.random() < 0.5]
                return kind.cls(**{field.name: self._generate_field(field, depth + 1) for field in fields})
            case inspect.UnionType():
                return self._generate_value(random.choice(kind.types), depth)
            case inspect.IntType():
                low = kind.ge if kind.ge is not None else -(1 << 63)
                high = kind.le if kind.le is not None else (1 << 64) - 1
                return min(max(random.choice(_INTEGERS), low), high)
            case inspect.BytesType():
                size = kind.min_length
                return random.choice(_IDS)[:size] if size else random.choice((*_IDS, b"", b"\1" * 16, b"{}"))
            case inspect.MemoryViewType():
                return memoryview(random.choice((*_IDS, b"")))
            case inspect.LiteralType():
                return random.choice(kind.values)
            case inspect.VarTupleType() | inspect.ListType():
                return tuple(self._generate_value(kind.item_type, depth + 1) for _ in range(self._random_length(depth)))
            case inspect.TupleType():
                return tuple(self._generate_value(item, depth + 1) for item in kind.item_types)
            case inspect.DictType():
                keys, values = kind.key_type, kind.value_type
                return {
                    self._generate_value(keys, depth): self._generate_value(values, depth + 1)
                    for _ in range(self._random_length(depth))
                }
            case _:
                return random.choice(_SIMPLE[type(kind)])

    def _generate_field(self, field: inspect.Field, depth: int) -> Any:
        named = _VALUES_BY_FIELD_NAME.get(field.name, ()) if isinstance(field.type, inspect.StrType) else ()
        return (
            self._random.choice(named)
            if named and self._random.random() < 0.8
            else self._generate_value(field.type, depth)
        )

    def _random_length(self, depth: int) -> int:
        return 0 if depth > 6 else self._random.choice(_LENGTHS)


@cache
def _cached_type_info(kind: Any) -> inspect.Type:
    return inspect.type_info(kind)


encode = msgspec.msgpack.Encoder().encode
