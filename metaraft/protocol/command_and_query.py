"""The base classes of commands and queries, and `Done`, the result of commands that have no specific result."""

from typing import ClassVar

import msgspec


class Command[R](msgspec.Struct, frozen=True, omit_defaults=True):
    """The base class of commands, which change the metadata. `R` is the type of the result if the command succeeds.

    Each command must declare `level_min`, `heavy` and `grows`, because no default is right for all commands.
    Fields with their default values are not sent, so the default of a released field must never change.
    """

    level_min: ClassVar[int]
    """The feature level that introduced the command. Later fields may need more: see `metaraft.protocol.levels`."""

    heavy: ClassVar[bool]
    """Whether the command may read or change thousands of rows, however small it is. A member applies heavy commands
    in a thread, so that they do not block its event loop."""

    @property
    def grows(self) -> bool:
        """Whether the command adds data, so that the leader refuses it while its log or disk is low on space. This is
        False for deletes, aborts, garbage collection and changes of settings and access, which may end the shortage."""
        raise NotImplementedError

    @property
    def changed_keys(self) -> tuple[str, ...] | None:
        """The object keys for which the command may change the result of `GetObject`, or None if it may affect any key
        or a bucket's settings. Direct reads of these keys go to the leader until the command is applied
        (`metaraft.direct.unapplied_keys`)."""
        return None

    def __init_subclass__(cls) -> None:
        super().__init_subclass__()
        if missing := {"level_min", "heavy", "grows"} - vars(cls).keys():
            raise TypeError(f"the command {cls.__name__} must declare {', '.join(sorted(missing))}")


class Query[A](msgspec.Struct, frozen=True):
    """The base class of queries, which read the metadata. `A` is the type of the result if the query succeeds."""


class Done(msgspec.Struct, frozen=True, tag="done"):
    """The result of a command that was applied, or that had nothing to change."""

    revision: int
