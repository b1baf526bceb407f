"""The command that ends a session of the console before it expires."""

from metaraft.protocol.command_and_query import Command, Done

SIGN_OUTS_MAX = 100
"""Ended sessions of one owner that are stored. An additional one also ends that owner's oldest sessions."""

ID_BYTES = 16


class SignOut(Command[Done], frozen=True, tag="sign_out"):
    """End a session that would last until `expires_s`. `owner` and `session` are hashes of `ID_BYTES`. Refused:
    BadCommand."""

    owner: bytes
    session: bytes
    expires_s: int

    level_min, heavy, grows = 4, False, False
