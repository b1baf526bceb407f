"""Defines and registers mutants. A mutant replaces an attribute of the product's code, and states what it breaks and
the source of the rule."""

import contextlib
from collections.abc import Callable, Iterator
from typing import Any, NamedTuple
from unittest.mock import patch

from chaos.sim.simulate import Outcome, simulate

type FaultyFunction = Callable[..., Any]
"""A buggy replacement for a function of the product. It is called with the original function, followed by the
arguments."""


class Mutant(NamedTuple):
    """A deliberately planted bug that a simulator must find. It replaces `attribute` of `owner` with `faulty`."""

    name: str
    breaks: str
    source: str
    owner: Any
    attribute: str
    faulty: FaultyFunction
    also: tuple[tuple[Any, str, FaultyFunction], ...] = ()
    """Additional (owner, attribute, replacement) patches, for a bug that more than one rule prevents."""
    simulate: Callable[[int], Outcome] = simulate
    """The simulator that must find this mutant."""

    @contextlib.contextmanager
    def patched_into_product(self) -> Iterator[None]:
        """Patch the bug into the product for the duration of the context."""
        with contextlib.ExitStack() as stack:
            for owner, attribute, faulty in ((self.owner, self.attribute, self.faulty), *self.also):
                stack.enter_context(
                    patch.object(owner, attribute, _bind_original_function(vars(owner)[attribute], faulty))
                )
            yield


def _bind_original_function(original: Any, faulty: FaultyFunction) -> Any:
    def call(*arguments: Any, **named: Any) -> Any:
        return faulty(original, *arguments, **named)

    return property(call) if isinstance(original, property) else call


MUTANTS: list[Mutant] = []


def mutant(
    name: str,
    owner: Any,
    attribute: str,
    source: str,
    *also: tuple[Any, str, FaultyFunction],
    simulator: Callable[[int], Outcome] = simulate,
) -> Callable[[FaultyFunction], FaultyFunction]:
    """Return a decorator that registers a function as a mutant. The function's docstring states what the mutant
    breaks."""

    def register(faulty: FaultyFunction) -> FaultyFunction:
        assert faulty.__doc__ is not None
        MUTANTS.append(Mutant(name, faulty.__doc__, source, owner, attribute, faulty, also, simulator))
        return faulty

    return register
