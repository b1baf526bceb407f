"""The rows of ended sessions are bounded, and forget no session that could still be used."""

from metaraft.protocol.commands.sign_outs import SIGN_OUTS_MAX, SignOut
from metaraft.protocol.queries.sign_outs import GetSignOuts, SignOuts
from tests.metaraft.metadata import Metadata

ANN, BOB, LATER_S = b"a" * 16, b"b" * 16, 1 << 40


def test_no_session_returns_when_there_are_too_many_and_expired_ones_are_deleted():
    meta = Metadata()
    meta.do(SignOut(BOB, bytes(16), -LATER_S))
    sessions = [(number.to_bytes(16), LATER_S + number) for number in range(SIGN_OUTS_MAX + 2)]
    for session in sessions:
        meta.do(SignOut(ANN, *session))
    found = meta.ask(GetSignOuts(ANN))
    assert len(found.ended) == SIGN_OUTS_MAX
    assert all(found.is_signed_out(*session) for session in sessions)
    assert not found.is_signed_out(b"x" * 16, LATER_S + 2)
    assert meta.ask(GetSignOuts(BOB)) == SignOuts()
