"""Checks the error codes of calls that must fail."""

from collections.abc import Awaitable, Iterator
from contextlib import contextmanager

import pytest

from cluster.errors import TrilithError


async def refusal(code: str, of: Awaitable[object]) -> TrilithError:
    """Await a call that must fail with this code; returns the error."""
    with pytest.raises(TrilithError) as caught:
        await of
    assert caught.value.code == code, caught.value.message
    return caught.value


@contextmanager
def raises_code(kind: type[TrilithError], code: str, match: str | None = None) -> Iterator[None]:
    """The block must raise an error of this kind with this code, and a message that matches."""
    with pytest.raises(kind, match=match) as caught:
        yield
    assert caught.value.code == code, caught.value.message
