"""The options that set a quota, and the line that shows one. Buckets and users share them."""

from collections.abc import Callable

import click

from api.cli.options import Size
from api.client.progress import shown
from api.native.schema import QuotaEntry
from cluster.text import human_bytes

_NONE = 0
"""The value of an option that removes its limit."""


class _Limit(click.ParamType[int]):
    """A limit above 0, or the word `none`."""

    def __init__(self, number: click.ParamType[int]) -> None:
        self.name, self._number = number.name, number

    def convert(self, value: str, param: click.Parameter | None, ctx: click.Context | None) -> int:
        """Parse the value."""
        if value.strip().lower() == "none":
            return _NONE
        limit = self._number.convert(value, param, ctx)
        if limit < 1:
            self.fail("a quota must be above 0; `none` removes it", param, ctx)
        return limit


def takes_quota[**P, R](function: Callable[P, R]) -> Callable[P, R]:
    """Options of a quota. The command passes them to `quota_body`."""
    size = click.option("--quota", type=_Limit(Size()), help="Most bytes, such as 500GiB, or none.")
    count = click.option("--quota-objects", type=_Limit(click.INT), help="Most objects with their versions, or none.")
    return size(count(function))


def quota_body(quota: int | None, quota_objects: int | None) -> dict[str, int | None]:
    """The fields of a request that changes a quota; empty if no option was given."""
    given = {"bytes_max": quota, "objects_max": quota_objects}
    return {name: value or None for name, value in given.items() if value is not None}


def describe_quota(quota: QuotaEntry) -> str:
    """The usage against each limit."""
    limits = []
    if quota.bytes_max:
        share = 100 * quota.bytes // quota.bytes_max
        limits.append(f"{human_bytes(quota.bytes)} of {human_bytes(quota.bytes_max)} ({share} %)")
        if quota.upload_bytes:
            limits.append(f"of which {human_bytes(quota.upload_bytes)} in unfinished uploads (`trilith uploads list`)")
    if quota.objects_max:
        share = 100 * quota.objects // quota.objects_max
        limits.append(f"{quota.objects:,} of {quota.objects_max:,} objects ({share} %)")
    return f"quota{f' of all buckets of {shown(quota.name)}' if quota.kind == 'user' else ''}: {', '.join(limits)}"
