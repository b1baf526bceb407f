"""The rate limits of a user or a bucket. The metadata only stores them, and the API processes enforce them."""

import msgspec


class Rates(msgspec.Struct, frozen=True, array_like=True):
    """Requests a second, and bytes of their bodies in both directions. 0 is no limit."""

    requests_per_s: int = 0
    bytes_per_s: int = 0
