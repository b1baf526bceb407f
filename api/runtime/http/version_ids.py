"""The ids of versions in requests and responses. `metaraft.protocol.originals` describes their forms. Pure."""

from copy import replace
from typing import Any, Protocol

from cluster.errors import Refused
from metaraft.protocol.model import Which
from metaraft.protocol.originals import NULL, is_version_id, version_id

__all__ = ["NULL", "id_of", "in_commit_key", "parse_version", "which_id"]


class Identified(Protocol):
    """A version, or a value that describes a version."""

    @property
    def revision(self) -> int: ...
    @property
    def null(self) -> bool: ...
    @property
    def stored_id(self) -> str: ...


def id_of(one: Identified) -> str:
    """The id of a version."""
    return version_id(one.revision, one.null, one.stored_id)


def parse_version(text: str) -> Which:
    """The version of an id. Raises Refused (InvalidArgument)."""
    if not is_version_id(text):
        raise Refused("InvalidArgument", "Invalid version id specified")
    return Which.of(text)


def which_id(which: Which) -> str:
    """The id of a version that a request named."""
    return version_id(which.revision or 0, which.revision is None, which.version_id)


def in_commit_key(value: Any) -> object:
    """A `Which`, or a value that names versions, as part of an idempotency key. An id that releases below level 5 know
    gets the form that it has there, so that a retry during an upgrade finds its first result."""
    if isinstance(value, Which):
        return value if value.revision == 0 else (value.revision,)
    names = [name for name in ("which", "version", "name", "source") if hasattr(value, name)]
    return replace(value, **{name: in_commit_key(getattr(value, name)) for name in names}) if names else value
