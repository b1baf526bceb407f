"""What commands and queries have in common: their base classes, and the result of commands that return nothing else."""

from typing import ClassVar

import msgspec


class Command[R](msgspec.Struct, frozen=True):
    """A change with a result `R`, unless it is refused.

    Each command must declare `level_min`, `heavy` and `grows`, because no default is right for all commands.
    """

    level_min: ClassVar[int]
    """The feature level that introduced the command. Later fields may need more: see `metaraft.protocol.levels`."""

    heavy: ClassVar[bool]
    """Whether the command may read or change thousands of rows, however small it is. A member applies heavy commands
    in a thread, so that they do not block its event loop."""

    @property
    def grows(self) -> bool:
        """Whether the leader refuses the command while its log or disk is short of space. This is False for deletes,
        aborts, garbage collection and commands that take access away."""
        raise NotImplementedError

    @property
    def changed_keys(self) -> tuple[str, ...] | None:
        """The object keys whose `GetObject` the command may change; None if it may change any. Direct reads of these
        keys go to the leader until the command is applied (`metaraft.direct.unapplied_keys`)."""
        return None

    def __init_subclass__(cls) -> None:
        super().__init_subclass__()
        if missing := {"level_min", "heavy", "grows"} - vars(cls).keys():
            raise TypeError(f"the command {cls.__name__} must declare {', '.join(sorted(missing))}")


class Query[A](msgspec.Struct, frozen=True):
    """A read with a result `A`, unless it is refused."""


class Done(msgspec.Struct, frozen=True, tag="done"):
    """The command was applied (or nothing had to change)."""

    revision: int
