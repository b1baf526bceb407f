"""The static website of a bucket: its index and error pages, and its redirects. `api.protocols.s3.website` serves it.

The operator lists the host names of websites in `s3.websites`. In `*.DOMAIN` the star stands for the name of a bucket,
and any other entry is itself the name of a bucket. Without that list, any user could take over one of the cluster's
host names.

Source: S3, the API reference of PutBucketWebsite, and 'Configuring a webpage redirect'.
"""

import re
from typing import Literal

import msgspec

from api.core.operations.names import decode_key
from api.core.operations.settings.setting import Setting
from cluster.errors import Refused

RULES_MAX = 50

_HOST = re.compile(r"[^\x00-\x20\x7f]{1,255}")


class Redirect(msgspec.Struct, frozen=True, omit_defaults=True, forbid_unknown_fields=True):
    """The target of a redirect. A field that is None keeps the value from the request, and `status` defaults to 301.

    `key` replaces the entire key, and `prefix` replaces the prefix that the rule matched.
    """

    host: str | None = None
    protocol: Literal["http", "https"] | None = None
    key: str | None = None
    prefix: str | None = None
    status: int | None = None


class Rule(msgspec.Struct, frozen=True, omit_defaults=True, forbid_unknown_fields=True):
    """A routing rule that redirects the keys beginning with `prefix`. If `error` is set, the rule only applies when
    reading the key fails with that HTTP status."""

    redirect: Redirect
    prefix: str | None = None
    error: int | None = None


class Website(msgspec.Struct, frozen=True, omit_defaults=True, forbid_unknown_fields=True):
    """The website configuration of a bucket. `index` is the index page of each folder, and `error` is the key of the
    error page. If `redirect_all` is set, no other field may be set."""

    index: str | None = None
    error: str | None = None
    rules: tuple[Rule, ...] = ()
    redirect_all: Redirect | None = None


WEBSITE = Setting("website", Website)


def website_hosts(bucket: str, websites: tuple[str, ...]) -> list[str]:
    """Return the host names of a bucket's website: the bucket's own name first, then the others in the order of
    `s3.websites`."""
    below = [bucket + entry[1:] for entry in websites if entry.startswith("*.")]
    return [bucket, *below] if bucket in websites else below


def validate_website(website: Website) -> Website:
    """Validate a website configuration, and return it. Raises Refused (InvalidArgument, InvalidRequest) if it is
    invalid."""
    if (everything := website.redirect_all) is not None:
        if website != Website(redirect_all=everything):
            raise _invalid_argument("RedirectAllRequestsTo cannot be provided in conjunction with other Routing Rules.")
        if everything.host is None or everything != Redirect(everything.host, everything.protocol):
            raise _invalid_argument(
                "a redirect of all requests needs a host name, and the only other field that it may have is the "
                "protocol"
            )
        _check_redirect(everything)
        return website
    if website.index is None:
        raise _invalid_argument("A value for IndexDocument Suffix must be provided if RedirectAllRequestsTo is empty")
    if "/" in website.index or not _is_valid_key(website.index):
        raise _invalid_argument(
            "The IndexDocument Suffix is not well formed: it must be a name without a slash, like index.html"
        )
    if website.error is not None and not _is_valid_key(website.error):
        raise _invalid_argument(
            "The ErrorDocument Key is not well formed: it must be the key of an object, like 404.html"
        )
    if len(website.rules) > RULES_MAX:
        raise _invalid_request(f"{len(website.rules)} routing rules provided; a website can have at most {RULES_MAX}")
    for rule in website.rules:
        if rule.error is not None and not 400 <= rule.error <= 599:
            raise _invalid_request(
                f"The provided HTTP error code ({rule.error}) is not valid. Valid codes are 4XX or 5XX."
            )
        _check_redirect(rule.redirect)
    return website


def _check_redirect(redirect: Redirect) -> None:
    if redirect == Redirect():
        raise _invalid_request("a redirect must change the host, the protocol, the key or the status")
    if redirect.host is not None and not _HOST.fullmatch(redirect.host):
        raise _invalid_argument(f"the host name {redirect.host[:80]!r} is empty, too long, or has a space")
    if redirect.key is not None and redirect.prefix is not None:
        raise _invalid_request("You can only define ReplaceKeyPrefix or ReplaceKey but not both.")
    if redirect.status is not None and not 301 <= redirect.status <= 399:
        status = redirect.status
        raise _invalid_request(
            f"The provided HTTP redirect code ({status}) is not valid. Valid codes are 3XX except 300."
        )


def _is_valid_key(text: str) -> bool:
    try:
        return bool(decode_key(text.encode()))
    except Refused:
        return False


def _invalid_argument(message: str) -> Refused:
    return Refused("InvalidArgument", message)


def _invalid_request(message: str) -> Refused:
    return Refused("InvalidRequest", message)
