"""The query for the sessions of the console that were ended."""

import msgspec

from metaraft.protocol.command_and_query import Query

EVERY_SESSION = b""
"""In place of an id: all sessions that were issued up to the time beside it."""


class SignOuts(msgspec.Struct, frozen=True, tag="sign_outs"):
    """A SIGN_OUT row: the `ended` sessions of one owner as expiry and id, in order. All its sessions that expire up to
    `floor_s` have ended too."""

    ended: tuple[tuple[int, bytes], ...] = ()
    floor_s: int = 0

    def has(self, session: bytes, expires_s: int) -> bool:
        return expires_s <= self.floor_s or (expires_s, session) in self.ended

    def has_all_issued_at(self, issued_s: int) -> bool:
        return any(session == EVERY_SESSION and issued_s <= until_s for until_s, session in self.ended)


class GetSignOuts(Query[SignOuts], frozen=True, tag="get_sign_outs"):
    owner: bytes
