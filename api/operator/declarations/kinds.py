"""Describes how the tables of one kind of resource, such as buckets, are read from a cluster and written to it."""

from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass
from typing import Any

from api.operator.declarations.schema import Table
from api.operator.declarations.site import TargetCluster

type Fields = dict[str, Any]
type WriteFunction[T] = Callable[[TargetCluster, str, T], Awaitable[None]]


@dataclass(frozen=True, slots=True)
class FieldGroup[T: Table]:
    """A group of fields of a declared resource, such as a bucket, that are read from and written to the cluster
    together. The functions take the resource's name.

    `read` returns every field of the group, in one canonical spelling. `write` receives the resource's TOML table, in
    which omitted fields have their current values; with `only_given`, they stay unset. A group without `write` cannot
    be changed after the resource is created. `check` rejects a table that does not match the result of the dry run.

    A group with `tighten` restricts what the later groups grant. `tighten` writes only its additional restrictions, and
    `write` then runs last. So a resource never allows more in between than it does before or after.
    """

    read: Callable[[TargetCluster, str], Awaitable[Fields]]
    write: WriteFunction[T] | None = None
    only_given: bool = False
    check: WriteFunction[T] | None = None
    tighten: WriteFunction[T] | None = None


@dataclass(frozen=True, slots=True)
class ResourceKind[T: Table]:
    """A kind of resource in a declaration, such as buckets, with the functions that list, create and configure it.

    The `parts` are written in order. Reading the first part raises Refused with the code `missing` if the resource does
    not exist. `defaults` returns those default values of a new resource that are not empty, false or `none`.
    """

    name: str
    table: type[T]
    missing: str
    names: Callable[[TargetCluster], Awaitable[list[str]]]
    create: WriteFunction[T]
    parts: Sequence[FieldGroup[T]]
    defaults: Callable[[TargetCluster, str], Fields]

    def without_defaults(self, site: TargetCluster, name: str, fields: Fields) -> Fields:
        """Return the fields whose values differ from the defaults of a new resource."""
        defaults = self.defaults(site, name)
        return {
            field: value
            for field, value in fields.items()
            if value is not None and (value != defaults[field] if field in defaults else value and value != "none")
        }
