"""The options that set quotas and rate limits for buckets and users, and the output lines that show them."""

from collections.abc import Callable

import click

from api.cli.options import SizeType
from api.client.progress import escape_for_terminal
from cluster.text import human_bytes, plural
from trilith._protocol.schema import RATE_BYTES_MIN, QuotaEntry, RateLimits

_NO_LIMIT = 0
"""The parsed value of the word `none`, which removes a quota or rate limit."""


class _LimitType(click.ParamType[int]):
    """A click type for a limit: a number of at least `least`, or the word `none`. `rule` is the error message for a
    smaller number."""

    def __init__(self, number: click.ParamType[int], rule: str = "a quota must be above 0", least: int = 1) -> None:
        self._rule, self._least = rule, least
        self.name, self._number = number.name, number

    def convert(self, value: str, param: click.Parameter | None, ctx: click.Context | None) -> int:
        """Return the limit, or 0 for `none`."""
        if value.strip().lower() == "none":
            return _NO_LIMIT
        limit = self._number.convert(value, param, ctx)
        if limit < self._least:
            self.fail(f"{self._rule}; `none` removes it", param, ctx)
        return limit


def quota_options[**P, R](function: Callable[P, R]) -> Callable[P, R]:
    """Add the options --quota and --quota-objects to a command. The command passes them to `quota_request_fields`."""
    size = click.option("--quota", type=_LimitType(SizeType()), help="Maximum total size, such as 500GiB, or none.")
    count = click.option(
        "--quota-objects", type=_LimitType(click.INT), help="Maximum number of objects, counting all versions, or none."
    )
    return size(count(function))


def quota_request_fields(quota: int | None, quota_objects: int | None) -> dict[str, int | None]:
    """Return the request fields that change a quota. The result is empty if no option was given."""
    given = {"bytes_max": quota, "objects_max": quota_objects}
    return {name: value or None for name, value in given.items() if value is not None}


def describe_quota(quota: QuotaEntry) -> str:
    """Format a quota as one line, with the current usage against each limit."""
    limits = []
    if quota.bytes_max:
        share = 100 * quota.bytes // quota.bytes_max
        limits.append(f"{human_bytes(quota.bytes)} of {human_bytes(quota.bytes_max)} ({share} %)")
        if quota.upload_bytes:
            limits.append(f"of which {human_bytes(quota.upload_bytes)} in unfinished uploads (`trilith uploads list`)")
    if quota.objects_max:
        share = 100 * quota.objects // quota.objects_max
        limits.append(f"{quota.objects:,} of {quota.objects_max:,} objects ({share} %)")
    return (
        f"quota{f' of all buckets of {escape_for_terminal(quota.name)}' if quota.kind == 'user' else ''}: "
        f"{', '.join(limits)}"
    )


def rate_limit_options[**P, R](function: Callable[P, R]) -> Callable[P, R]:
    """Add the options --limit-requests and --limit-bytes to a command. The command passes them to
    `rate_limit_request_fields`."""
    number = _LimitType(click.INT, "a rate limit must be above 0")
    amount = _LimitType(SizeType(), f"a rate limit must be at least {human_bytes(RATE_BYTES_MIN)}", RATE_BYTES_MIN)
    requests = click.option("--limit-requests", type=number, help="Maximum requests per second, or none.")
    size = click.option("--limit-bytes", type=amount, help="Maximum bytes per second, such as 50MiB, or none.")
    return requests(size(function))


def rate_limit_request_fields(limit_requests: int | None, limit_bytes: int | None) -> dict[str, int | None]:
    """Return the request fields that change rate limits. The result is empty if no option was given."""
    given = {"requests_per_s": limit_requests, "bytes_per_s": limit_bytes}
    return {name: value or None for name, value in given.items() if value is not None}


def describe_rate_limits(rates: RateLimits) -> str:
    """Format the rate limits as one line."""
    limits = [plural(rates.requests_per_s, "request")] if rates.requests_per_s else []
    limits += [human_bytes(rates.bytes_per_s)] if rates.bytes_per_s else []
    return f"at most {' and '.join(limits)} per second" if limits else "no rate limit"
