"""Stores the console sessions that users have signed out of, until these sessions expire. Does no I/O."""

from itertools import chain, islice

from metaraft.protocol.command_and_query import Done
from metaraft.protocol.commands.sign_outs import ID_BYTES, SIGN_OUTS_MAX, SignOut
from metaraft.protocol.queries.sign_outs import SignOuts
from metaraft.protocol.results import Result, refused
from metaraft.rows.encoding import encode_row
from metaraft.rows.schema import prefix_range_end
from metaraft.rows.sign_outs import decode_sign_outs, sign_outs_key, sign_outs_of
from metaraft.state.counters import Counters

_ROWS_CHECKED_FOR_EXPIRY = 8
"""The number of rows that each sign-out checks for expiry. A sign-out adds at most one row, so expired rows do not pile
up."""

_CLOCK_SKEW_S = 3600
"""How long a sign-out is kept after its session has expired. API processes expire sessions by their own clocks, which
may be this far behind."""


def sign_out(counters: Counters, space: int, command: SignOut) -> Result:
    """Record that a console session is signed out, and delete some records of expired sessions."""
    if {len(command.owner), len(command.session)} != {ID_BYTES}:
        return refused("BadCommand", f"an owner and a session have {ID_BYTES} bytes")
    rows, key, start = counters.rows, sign_outs_key(command.owner), sign_outs_key(b"")
    passed_s = counters.state.passed_ms // 1000 - _CLOCK_SKEW_S
    for other, row in [
        *islice(chain(rows.scan(key, prefix_range_end(start)), rows.scan(start, key)), _ROWS_CHECKED_FOR_EXPIRY)
    ]:
        if decode_sign_outs(row).ended[-1][0] < passed_s:
            rows.delete(other)
    before = sign_outs_of(rows, command.owner)
    ended = sorted({*(one for one in before.ended if one[0] >= passed_s), (command.expires_s, command.session)})
    floor_s = max([before.floor_s, *(expires_s for expires_s, _ in ended[:-SIGN_OUTS_MAX])])
    rows.put(key, encode_row(SignOuts(tuple(ended[-SIGN_OUTS_MAX:]), floor_s)))
    return Done(counters.next_revision(space))
