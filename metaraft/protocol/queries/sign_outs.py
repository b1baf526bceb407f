"""The query for the sessions of the console that were ended."""

import msgspec

from metaraft.protocol.command_and_query import Query


class SignOuts(msgspec.Struct, frozen=True, tag="sign_outs"):
    """A SIGN_OUT row: the `ended` sessions of one owner as expiry and id, in order. All its sessions that expire up to
    `floor_s` have ended too."""

    ended: tuple[tuple[int, bytes], ...] = ()
    floor_s: int = 0

    def has(self, session: bytes, expires_s: int) -> bool:
        return expires_s <= self.floor_s or (expires_s, session) in self.ended


class GetSignOuts(Query[SignOuts], frozen=True, tag="get_sign_outs"):
    owner: bytes
