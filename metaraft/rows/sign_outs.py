"""Reads and writes the rows that record signed-out console sessions. Does no I/O."""

import msgspec

from metaraft.protocol.commands.sign_outs import ID_BYTES
from metaraft.protocol.queries.sign_outs import EVERY_SESSION, SignOuts
from metaraft.rows.encoding import encode_row
from metaraft.rows.schema import Kind, Reader, Rows, kind_prefix

_SIGN_OUT_ALL_KEPT_S = 400 * 86_400
"""How long a sign-out of all sessions is kept. It is longer than any session lasts."""

decode_sign_outs = msgspec.msgpack.Decoder(SignOuts).decode


def sign_outs_key(owner: bytes) -> bytes:
    return kind_prefix(Kind.SIGN_OUT) + owner[:ID_BYTES]


def sign_outs_of(rows: Reader, owner: bytes) -> SignOuts:
    row = rows.get(sign_outs_key(owner))
    return SignOuts() if row is None else decode_sign_outs(row)


def sign_out_all_sessions(rows: Rows, now_s: int) -> None:
    """Sign out all console sessions that have been issued so far, by writing a row without an owner. Only a recovery
    calls this."""
    rows.put(sign_outs_key(b""), encode_row(SignOuts(((now_s + _SIGN_OUT_ALL_KEPT_S, EVERY_SESSION),), now_s)))


def effective_sign_outs(rows: Reader, owner: bytes) -> SignOuts:
    """Return the signed-out sessions of an owner, including the effect of the last `sign_out_all_sessions`."""
    own, all_until_s = sign_outs_of(rows, owner), sign_outs_of(rows, b"").floor_s
    return SignOuts(((all_until_s, EVERY_SESSION), *own.ended), own.floor_s) if all_until_s else own
