"""The command that signs out a web console session before it expires."""

from metaraft.protocol.command_and_query import Command, Done

SIGN_OUTS_MAX = 100
"""The maximum number of signed-out sessions that are stored for one owner. Beyond this limit, a sign-out also
invalidates the owner's oldest sessions."""

ID_BYTES = 16


class SignOut(Command[Done], frozen=True, tag="sign_out"):
    """Invalidate a console session that would otherwise last until `expires_s`. `owner` and `session` are hashes of
    `ID_BYTES` bytes. Refused: BadCommand."""

    owner: bytes
    session: bytes
    expires_s: int

    level_min, heavy, grows = 4, False, False
