"""The operations that a client may put into a transaction, and how an error names one of them. Pure."""

from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass

from api.core.operations.values import Changes, NamedPart, NewObject
from cluster.errors import TrilithError
from metaraft.protocol.commands.objects import Condition
from metaraft.protocol.envelope import ObjectName


@dataclass(frozen=True, slots=True)
class OnObject:
    """What all steps have: the object that they write or check, and the condition on that object."""

    name: ObjectName
    condition: Condition


@dataclass(frozen=True, slots=True)
class Put(OnObject):
    """Write an object whose content came with the request."""

    new: NewObject
    content: bytes


@dataclass(frozen=True, slots=True)
class Complete(OnObject):
    """Write an object from the parts of a multipart upload. None means all parts."""

    upload_id: bytes
    parts: tuple[NamedPart, ...] | None


@dataclass(frozen=True, slots=True)
class Copy(OnObject):
    """Write an object with the content of another."""

    source: ObjectName
    source_condition: Condition
    new: NewObject[Changes]


@dataclass(frozen=True, slots=True)
class Rename(OnObject):
    """Move the current version of another key of the bucket here."""

    source: ObjectName
    source_condition: Condition


@dataclass(frozen=True, slots=True)
class Delete(OnObject):
    """Delete an object or a version. `bypass` asks to override a retention of the mode GOVERNANCE."""

    bypass: bool


@dataclass(frozen=True, slots=True)
class Tag(OnObject):
    """Replace the tags of an object."""

    tags: dict[str, str]


@dataclass(frozen=True, slots=True)
class Check(OnObject):
    """Only evaluate the condition."""


type Step = Put | Complete | Copy | Rename | Delete | Tag | Check


def operation_of(error: TrilithError) -> int | None:
    """The number of the step that caused an error, if one did."""
    number = (error.detail or {}).get("operation")
    return None if number is None else int(number)


@contextmanager
def numbered(number: int) -> Iterator[None]:
    """Give the errors inside the number of their step."""
    try:
        yield
    except TrilithError as error:
        error.detail = {**(error.detail or {}), "operation": str(number)}
        raise
