"""Decides whether a caller could find a key in a listing, and so may be told that the key is missing. Does no I/O."""

from collections.abc import Iterator
from itertools import accumulate

from api.core.access.policies.decision import Bucket, Caller, Decision, decide
from api.core.access.policies.patterns import Context

OBJECT_READ_ACTIONS = frozenset(
    f"s3:GetObject{version}{what}" for version in ("", "Version") for what in ("", "Acl", "Attributes", "Tagging")
)
"""The read actions for which a caller is told that an object is missing, if the caller may list its key."""

_LISTING_KEYS = ("s3:prefix", "s3:delimiter", "s3:max-keys")

_FOLDERS_MAX = 16
"""The maximum number of an object key's parent folders that are tried as the listing prefix, starting with the top
folder. Each folder costs one authorization decision."""


def decide_if_caller_may_list_key(
    caller: Caller, action: str, arn: str, context: Context, bucket: Bucket | None, key: str
) -> Decision:
    """Decide whether the caller may request some listing that shows a key. The listing parameters in `context` are
    ignored.

    S3 makes this decision with the key itself as the listing's prefix. So if a policy denies that prefix, the result is
    a denial, unless the Deny only requires listings to have a delimiter.
    """
    general = {name: value for name, value in context.items() if name not in _LISTING_KEYS} | {"s3:max-keys": "1"}

    def listing(prefix: str, delimiter: str = "") -> Decision:
        given = {"s3:prefix": prefix, "s3:delimiter": delimiter} if delimiter else {"s3:prefix": prefix}
        return decide(caller, action, arn, general | given, bucket)

    first = listing(key)
    if first.allowed:
        return first
    second = listing(key, "/")
    if second.by != "nothing":
        return second
    return next((found for found in (listing(*each) for each in _parent_folder_listings(key)) if found.allowed), first)


def _parent_folder_listings(key: str) -> Iterator[tuple[str, str]]:
    """Yield the prefix and delimiter of each listing of a parent folder that would show a key."""
    yield key[: key.rfind("/") + 1], "/"
    for folder in accumulate((f"{name}/" for name in key.split("/", _FOLDERS_MAX)[:-1]), initial=""):
        yield folder, ""
