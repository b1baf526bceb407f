"""The table of storage classes that `trilith class list` and `trilith status` print."""

from collections.abc import Sequence

from api.cli.output import format_table
from api.operator.schema import ClassFacts
from cluster.text import human_bytes, plural


def format_class_table(classes: Sequence[ClassFacts]) -> list[str]:
    """Return the lines of the storage class table: a heading, then one line for each class."""
    rows = [("class", "scheme", "content", "used", "usable", "may be lost", "disks"), *map(_storage_class_row, classes)]
    return format_table(rows).splitlines()


def _storage_class_row(one: ClassFacts) -> tuple[str, ...]:
    lost = plural(one.survives_disks, "disk") + (" or a zone" if one.survives_zone else "")
    if one.shares_drives:
        lost += ", but disks share drives"
    elif one.may_need_recovery:
        lost += ", but the metadata may need recovery"
    return (
        one.name,
        one.scheme + (", archive" if one.archive else ""),
        human_bytes(one.content_bytes),
        human_bytes(one.used_bytes),
        "-" if one.usable_bytes is None else human_bytes(one.usable_bytes),
        lost if one.survives_disks else "nothing",
        "shared with STANDARD" if one.shares_disks else ",".join(one.disks),
    )
