"""Errors: four kinds, which encoding does not change."""

import pickle

import msgspec
import pytest

from cluster.errors import Corrupt, OutcomeUnknown, Refused, TrilithError, Unavailable, WireError, error_from_wire

KINDS = [Refused, Unavailable, OutcomeUnknown, Corrupt]


@pytest.mark.parametrize("kind", KINDS)
def test_an_error_is_unchanged_by_encoding(kind: type[TrilithError]) -> None:
    sent = kind("Code", "what was wrong", retry_after_s=2.0, limit={"bytes_max": 1}, detail={"slot": "3"})
    received = error_from_wire(msgspec.msgpack.decode(msgspec.msgpack.encode(sent.to_wire()), type=WireError))
    assert type(received) is kind
    for name in ("code", "message", "retry_after_s", "limit", "detail"):
        assert getattr(received, name) == getattr(sent, name)
    assert str(received) == "what was wrong"


def test_the_kinds_are_distinct() -> None:
    assert len({kind.kind for kind in KINDS}) == 4
    for kind in KINDS:
        assert [other for other in KINDS if issubclass(kind, other)] == [kind]


def test_an_unknown_kind_is_not_decoded() -> None:
    with pytest.raises(msgspec.ValidationError):
        msgspec.msgpack.decode(msgspec.msgpack.encode(["panic", "Code", "what"]), type=WireError)


def test_an_error_survives_the_return_from_a_process_pool() -> None:
    sent = Refused("Code", "what", detail={"status": "400"})
    assert pickle.loads(pickle.dumps(sent)).to_wire() == sent.to_wire()
