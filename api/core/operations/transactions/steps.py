"""The steps that a client may put into a transaction, and the way in which an error identifies its step. Does no
I/O."""

from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass

from api.core.operations.values import MetadataChanges, NewObject, RequestedPart
from cluster.errors import TrilithError
from metaraft.protocol.commands.objects import Condition
from metaraft.protocol.envelope import ObjectName


@dataclass(frozen=True, slots=True)
class BaseStep:
    """The base class of all transaction steps: the object that the step writes or checks, and the condition on that
    object."""

    name: ObjectName
    condition: Condition


@dataclass(frozen=True, slots=True)
class Put(BaseStep):
    """A step that writes an object whose content came with the request."""

    new: NewObject
    content: bytes


@dataclass(frozen=True, slots=True)
class Complete(BaseStep):
    """A transaction step that completes a multipart upload. If `parts` is None, all uploaded parts are used.
    `size` is the size that the client expects of the object."""

    upload_id: bytes
    parts: tuple[RequestedPart, ...] | None
    size: int | None = None


@dataclass(frozen=True, slots=True)
class Copy(BaseStep):
    """A transaction step that writes an object with the content of another object."""

    source: ObjectName
    source_condition: Condition
    new: NewObject[MetadataChanges]


@dataclass(frozen=True, slots=True)
class Rename(BaseStep):
    """A step that moves the current version of `source` to the key `name` in the same bucket."""

    source: ObjectName
    source_condition: Condition


@dataclass(frozen=True, slots=True)
class Delete(BaseStep):
    """A transaction step that deletes an object or a version. `bypass` requests overriding a retention in GOVERNANCE
    mode."""

    bypass: bool


@dataclass(frozen=True, slots=True)
class Tag(BaseStep):
    """A step that replaces the tags of an object."""

    tags: dict[str, str]


@dataclass(frozen=True, slots=True)
class Check(BaseStep):
    """A transaction step that only evaluates its condition, and changes nothing."""


type Step = Put | Complete | Copy | Rename | Delete | Tag | Check


def failed_step_number(error: TrilithError) -> int | None:
    """Return the number of the transaction step that caused an error, or None if no step caused it."""
    number = (error.detail or {}).get("operation")
    return None if number is None else int(number)


@contextmanager
def attribute_errors_to_step(number: int) -> Iterator[None]:
    """Annotate any TrilithError that is raised in the `with` block with the number of the transaction step."""
    try:
        yield
    except TrilithError as error:
        error.detail = {**(error.detail or {}), "operation": str(number)}
        raise
