"""What commands and queries have in common: their base classes, and the result of commands that return nothing else."""

import msgspec


class Command[R](msgspec.Struct, frozen=True):
    """A change with a result `R`, unless it is refused."""


class Query[A](msgspec.Struct, frozen=True):
    """A read with a result `A`, unless it is refused."""


class Done(msgspec.Struct, frozen=True, tag="done"):
    """The command was applied (or nothing had to change)."""

    revision: int
