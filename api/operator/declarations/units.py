"""Parses and formats the sizes and durations of a declaration file. Formatting is exact, so a value round-trips."""

from api.operator.declarations.schema import Amount
from cluster.errors import Refused
from cluster.text import parse_seconds, parse_size, why_duration_ambiguous


def parse_amount(amount: Amount | None) -> int:
    """Parse a number or a size such as `16MiB` into bytes. Raises Refused (InvalidArgument) if it is invalid."""
    size = parse_size(str(amount))
    if size is None or size >= 2**63:
        raise Refused("InvalidArgument", f"{amount!r} is neither a number nor a size such as 16MiB")
    return size


def parse_limit(amount: Amount | None) -> int:
    """Parse a limit, and return 0 for `none`. Raises Refused (InvalidArgument) if it is invalid or zero."""
    if amount in (None, "none"):
        return 0
    if not (limit := parse_amount(amount)):
        raise Refused("InvalidArgument", 'a limit must be above 0; use "none" to remove it')
    return limit


def format_exact_size(size: int) -> Amount:
    """Format a size in the largest unit that divides it exactly."""
    for power, unit in ((40, "TiB"), (30, "GiB"), (20, "MiB"), (10, "KiB")):
        if size and not size % 2**power:
            return f"{size >> power}{unit}"
    return size


def parse_duration_s(text: str | None) -> int:
    """Parse a duration into seconds, and return 0 for `none`. Raises Refused (InvalidArgument) if it is invalid."""
    seconds = 0.0 if text is None or text == "none" else parse_seconds(text)
    if seconds is None or not seconds.is_integer():
        invalid = f"{text!r} is not a duration such as 15m, 12h or 30d"
        raise Refused("InvalidArgument", why_duration_ambiguous(text or "") or invalid)
    return int(seconds)


def format_exact_duration(seconds: int) -> str:
    """Format a duration in the largest unit that divides it exactly."""
    unit, size = next(pair for pair in (("d", 86_400), ("h", 3600), ("m", 60), ("s", 1)) if not seconds % pair[1])
    return f"{seconds // size}{unit}" if seconds else "none"
