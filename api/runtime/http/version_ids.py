"""Formats and parses the version ids in requests and responses. `metaraft.protocol.originals` describes their formats.
Does no I/O."""

from copy import replace
from typing import Any, Protocol

from cluster.errors import Refused
from metaraft.protocol.locks import Retention
from metaraft.protocol.model import VersionSelector
from metaraft.protocol.originals import NULL_VERSION_ID, is_version_id, version_id

__all__ = ["NULL_VERSION_ID", "normalize_for_idempotency_key", "parse_version", "selector_version_id", "version_id_of"]


class HasVersionId(Protocol):
    """An object version, or any value with the fields from which a version id is built."""

    @property
    def revision(self) -> int: ...
    @property
    def null(self) -> bool: ...
    @property
    def stored_id(self) -> str: ...


def version_id_of(one: HasVersionId) -> str:
    """Return the version id that clients see for an object version."""
    return version_id(one.revision, one.null, one.stored_id)


def parse_version(text: str) -> VersionSelector:
    """Parse a version id into a selector for that version. Raises Refused (InvalidArgument) if the id is malformed."""
    if not is_version_id(text):
        raise Refused("InvalidArgument", "Invalid version id specified")
    return VersionSelector.from_version_id(text)


def selector_version_id(which: VersionSelector) -> str:
    """Return the version id for a version selector that was parsed from a request."""
    return version_id(which.revision or 0, which.revision is None, which.version_id)


def normalize_for_idempotency_key(value: Any) -> object:
    """Normalize the version selectors (`VersionSelector`) and retentions in a value, for an idempotency key.

    A version counts by its revision if its id encodes one, and a retention by its mode and date. The form must not
    change, so that a retry during an upgrade still finds the result of the first attempt.
    """
    if value is None:
        return None
    if isinstance(value, VersionSelector):
        return value if value.revision == 0 else (value.revision,)
    if isinstance(value, Retention):
        return value.mode, value.until_ms
    names = [
        name for name in ("which", "version", "name", "source", "new", "lock", "retention") if hasattr(value, name)
    ]
    return (
        replace(value, **{name: normalize_for_idempotency_key(getattr(value, name)) for name in names})
        if names
        else value
    )
