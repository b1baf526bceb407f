"""The read of the register and the shared files. Pure reads."""

import msgspec

from metaraft.protocol.node_keys import SharedFiles
from metaraft.protocol.queries.node_keys import GetTrust, TrustFound
from metaraft.rows.node_keys import host_states, read_register, read_shared
from metaraft.rows.schema import STATE_KEY, Reader, State

_decode_state = msgspec.msgpack.Decoder(State).decode


def get_trust(rows: Reader, _space: int, query: GetTrust, _rows_max: int) -> TrustFound:
    state = State() if (row := rows.get(STATE_KEY)) is None else _decode_state(row)
    version = state.host_changes + 1
    if query.version == version:
        return TrustFound(state.level, None, SharedFiles(), (), version)
    register = read_register(rows)
    is_known = query.known and register.signature == query.known
    return TrustFound(state.level, None if is_known else register, read_shared(rows), host_states(rows), version)
