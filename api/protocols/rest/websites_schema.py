"""The JSON type for the website of a bucket."""

import msgspec

from api.core.operations.settings.website import Website


class WebsiteReport(msgspec.Struct, frozen=True):
    """The website configuration of a bucket (null if it has none), and the `hosts` under which the website would be
    served."""

    website: Website | None
    hosts: list[str]
