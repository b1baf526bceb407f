"""A body that is stored inline, and one that is stored in a chunk."""

from random import Random

SMALL = b"hello"
LARGE = Random(1).randbytes(200_000)
