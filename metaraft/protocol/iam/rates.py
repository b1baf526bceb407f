"""The rate limits of a user or a bucket. The metadata only stores them, and the API processes enforce them."""

import msgspec


class Rates(msgspec.Struct, frozen=True, array_like=True):
    """The rate limits of a user or bucket: requests per second, and body bytes per second in both directions together.
    0 means no limit."""

    requests_per_s: int = 0
    bytes_per_s: int = 0
