"""The CORS rules of a bucket: which web pages may send requests to it."""

import msgspec

from api.core.operations.settings.setting import Setting


class CorsRule(msgspec.Struct, frozen=True, array_like=True):
    """One CORS rule in its stored form. Each item of `origins` and `headers` is a pattern with at most one `*`."""

    methods: tuple[str, ...]
    origins: tuple[str, ...]
    headers: tuple[str, ...] = ()
    exposed: tuple[str, ...] = ()
    max_age_s: int | None = None
    id: str | None = None


type CorsRules = tuple[CorsRule, ...]


CORS = Setting("cors", tuple[CorsRule, ...])
