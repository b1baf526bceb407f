"""The SIGN_OUT rows. Pure reads."""

import msgspec

from metaraft.protocol.commands.sign_outs import ID_BYTES
from metaraft.protocol.queries.sign_outs import SignOuts
from metaraft.rows.schema import Kind, Reader, prefix

decode_sign_outs = msgspec.msgpack.Decoder(SignOuts).decode


def sign_outs_key(owner: bytes) -> bytes:
    return prefix(Kind.SIGN_OUT) + owner[:ID_BYTES]


def sign_outs_of(rows: Reader, owner: bytes) -> SignOuts:
    row = rows.get(sign_outs_key(owner))
    return SignOuts() if row is None else decode_sign_outs(row)
