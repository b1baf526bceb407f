"""How the tables of one kind, such as buckets, are read from a cluster and written to it."""

from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass
from typing import Any

from api.operator.declarations.schema import Table
from api.operator.declarations.site import Site

type Fields = dict[str, Any]
type Write[T] = Callable[[Site, str, T], Awaitable[None]]


@dataclass(frozen=True, slots=True)
class Part[T: Table]:
    """Fields that are read and written together, by the name of their table.

    `read` returns every field of the part, in one canonical spelling. `write` gets the file's table, in which the
    missing fields of the part have their present values, unless it takes `only_given` fields. A part
    without `write` is fixed at the creation. `check` refuses a table that is not true of the rehearsed result.
    """

    read: Callable[[Site, str], Awaitable[Fields]]
    write: Write[T] | None = None
    only_given: bool = False
    check: Write[T] | None = None


@dataclass(frozen=True, slots=True)
class Kind[T: Table]:
    """The `parts` are written in their order. Reading the first raises Refused with the code `missing` if the thing
    does not exist. `defaults` returns the values of a new thing that are not empty, false or `none`."""

    name: str
    table: type[T]
    missing: str
    names: Callable[[Site], Awaitable[list[str]]]
    create: Write[T]
    parts: Sequence[Part[T]]
    defaults: Callable[[Site, str], Fields]

    def without_defaults(self, site: Site, name: str, fields: Fields) -> Fields:
        """The fields in which a thing differs from a new one."""
        defaults = self.defaults(site, name)
        return {
            field: value
            for field, value in fields.items()
            if value is not None and (value != defaults[field] if field in defaults else value and value != "none")
        }
