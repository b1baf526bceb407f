"""Mutates bytes at random, in ways that tend to break parsers."""

from collections.abc import Iterator, Sequence
from random import Random

_COUNTS = (1, 1, 1, 2, 5)
_SIZES = (0, 1, 1, 4, 30)
_REPEATS = (1, 2, 40)


def mutate_bytes(random: Random, data: bytes, tokens: Sequence[bytes]) -> bytes:
    """Return `data` with a few random mutations.

    Each mutation deletes a span, repeats it, flips bits in it, or replaces it with a token or with random bytes.
    """
    for _ in range(random.choice(_COUNTS)):
        at = random.randrange(len(data) + 1)
        stop = at + random.choice(_SIZES)
        match random.randrange(6):
            case 0:
                middle = b""
            case 1 | 2:
                middle = random.choice(tokens)
            case 3:
                middle = random.randbytes(random.choice(_SIZES))
            case 4:
                middle = data[at:stop] * random.choice(_REPEATS)
            case _:
                middle = bytes(byte ^ 1 << random.randrange(8) for byte in data[at:stop])
        data = data[:at] + middle + data[stop:]
    return data


def split_bytes_randomly(random: Random, data: bytes, most: int = 4) -> list[bytes]:
    """Split `data` at random positions into at most `most` non-empty pieces."""
    positions = sorted(random.randrange(len(data) + 1) for _ in range(random.randrange(most)))
    pieces = [data[start:stop] for start, stop in zip([0, *positions], [*positions, len(data)], strict=True)]
    return [piece for piece in pieces if piece]


def shorter_variants(data: bytes) -> Iterator[bytes]:
    """Yield shorter variants of `data` for shrinking a failing input: without each half, then without each quarter, and
    so on."""
    size = len(data)
    while size > 1:
        size = -(-size // 2)
        for start in range(0, len(data), size):
            yield data[:start] + data[start + size :]
    if len(data) == 1:
        yield b""
