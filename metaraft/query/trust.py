"""The read of the register and the shared files. Pure reads."""

import msgspec

from metaraft.protocol.trust.messages import GetTrust, TrustFound
from metaraft.rows.schema import STATE_KEY, Reader, State
from metaraft.rows.trust import host_states, read_register, read_shared

_decode_state = msgspec.msgpack.Decoder(State).decode


def get_trust(rows: Reader, _space: int, query: GetTrust, _rows_max: int) -> TrustFound:
    state, register = rows.get(STATE_KEY), read_register(rows)
    return TrustFound(
        1 if state is None else _decode_state(state).level,
        None if query.known and register.signature == query.known else register,
        read_shared(rows),
        host_states(rows),
    )
