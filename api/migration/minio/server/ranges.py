"""Expands MinIO's range notation for several folders, such as `/data{1...4}`. Does no I/O."""

import re
from collections.abc import Iterator

from cluster.errors import Refused

_RANGE = re.compile(r"\{([0-9a-f]{1,9})\.\.\.([0-9a-f]{1,9})\}")


def expand_ranges(word: str) -> Iterator[str]:
    """Yield the folders that one argument specifies. Raises Refused (BadFolder) if the argument is empty or has an
    invalid range."""
    if (found := _RANGE.search(word)) and int(found[1], 16) <= int(found[2], 16):
        base, form = (10, "d") if (found[1] + found[2]).isdigit() else (16, "x")  # hexadecimal, as in /mnt/sd{b...e}
        digits = len(found[2]) if found[1].startswith("0") and found[1] != "0" else 0
        for number in range(int(found[1], base), int(found[2], base) + 1):
            yield from expand_ranges(word[: found.start()] + f"{number:0{digits}{form}}" + word[found.end() :])
    elif not word or "{" in word or "}" in word:
        raise Refused(
            "BadFolder",
            f"{word!r} is not a valid folder; a range must be ascending and have three dots, as in /data{{1...4}}",
        )
    else:
        yield word
