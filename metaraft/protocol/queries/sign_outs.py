"""The query for the web console sessions that have been signed out."""

import msgspec

from metaraft.protocol.command_and_query import Query

EVERY_SESSION = b""
"""A wildcard session id. An entry with this id signs out all sessions that were issued up to the entry's time."""


class SignOuts(msgspec.Struct, frozen=True, tag="sign_outs"):
    """The signed-out console sessions of one owner (a SIGN_OUT row). `ended` has their (expiry, id) pairs in order. All
    sessions of the owner that expire at or before `floor_s` are signed out too."""

    ended: tuple[tuple[int, bytes], ...] = ()
    floor_s: int = 0

    def is_signed_out(self, session: bytes, expires_s: int) -> bool:
        return expires_s <= self.floor_s or (expires_s, session) in self.ended

    def is_covered_by_global_sign_out(self, issued_s: int) -> bool:
        return any(session == EVERY_SESSION and issued_s <= until_s for until_s, session in self.ended)


class GetSignOuts(Query[SignOuts], frozen=True, tag="get_sign_outs"):
    owner: bytes
