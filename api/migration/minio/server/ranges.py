"""Expands MinIO's range notation for several folders, such as `/data{1...4}`. Does no I/O."""

import re
from collections.abc import Iterator

from cluster.errors import Refused

_RANGE = re.compile(r"\{([0-9a-f]{1,9})\.\.\.([0-9a-f]{1,9})\}")


def expand_ranges(argument: str) -> Iterator[str]:
    """Yield the folders that one argument specifies. Raises Refused (BadFolder) if the argument is empty or has an
    invalid range."""
    if (found := _RANGE.search(argument)) and int(found[1], 16) <= int(found[2], 16):
        base, form = (10, "d") if (found[1] + found[2]).isdigit() else (16, "x")  # hexadecimal, as in /mnt/sd{b...e}
        digits = len(found[2]) if found[1].startswith("0") and found[1] != "0" else 0
        for number in range(int(found[1], base), int(found[2], base) + 1):
            yield from expand_ranges(argument[: found.start()] + f"{number:0{digits}{form}}" + argument[found.end() :])
    elif not argument or "{" in argument or "}" in argument:
        raise Refused(
            "BadFolder",
            f"{argument!r} is not a valid folder; a range must be ascending and have three dots, as in /data{{1...4}}",
        )
    else:
        yield argument
