"""The ids of versions as text: the revision in 16 lower-case hex digits, or `null` if versioning was not enabled when
the version was written. Pure."""

import re

from cluster.errors import Refused
from metaraft.protocol.model import Which

NULL = "null"
_VERSION = re.compile(r"[0-9a-f]{16}", re.ASCII)


def version_id(revision: int, null: bool) -> str:
    """The id of a version."""
    return NULL if null else f"{revision:016x}"


def parse_version(text: str) -> Which:
    """The version of an id. Raises Refused (InvalidArgument)."""
    if text == NULL:
        return Which(None)
    if _VERSION.fullmatch(text) is None:
        raise Refused("InvalidArgument", "Invalid version id specified")
    return Which(int(text, 16))


def which_id(which: Which) -> str:
    """The id of a version that a request named."""
    return version_id(which.revision or 0, which.revision is None)
