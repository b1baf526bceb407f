"""The table of storage classes that `trilith class list` and `trilith status` print."""

from collections.abc import Sequence

from api.cli.output import format_table
from api.operator.schema import ClassFacts
from cluster.text import human_bytes


def format_class_table(classes: Sequence[ClassFacts]) -> list[str]:
    """Return the lines of the storage class table: a heading, one line for each class, and the details of what each
    class may lose."""
    rows = [("class", "scheme", "content", "used", "usable", "may be lost", "disks"), *map(_storage_class_row, classes)]
    details = [f"{one.name}: {one.tolerance.losses}; {one.tolerance.detail}" for one in classes if one.tolerance]
    return [*format_table(rows).splitlines(), *details]


def _storage_class_row(one: ClassFacts) -> tuple[str, ...]:
    return (
        one.name,
        one.scheme + (", archive" if one.archive else ""),
        human_bytes(one.content_bytes),
        human_bytes(one.used_bytes),
        "-" if one.usable_bytes is None else human_bytes(one.usable_bytes),
        one.tolerance.losses if one.tolerance else "unknown",
        "shared with STANDARD" if one.shares_disks else ",".join(one.disks),
    )
