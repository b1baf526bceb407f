"""The row keys of standbys, and the lookups that commands, queries and members share. Only reads rows."""

import msgspec

from metaraft.protocol.standbys import Standby, StandbyReport, holding_reports
from metaraft.rows.lookups import rows_with_prefix
from metaraft.rows.schema import Kind, Reader, kind_prefix

PREDECESSOR_KEY = kind_prefix(Kind.STANDBY) + b"p"

_decode = msgspec.msgpack.Decoder(Standby).decode


def standby_key(name: str) -> bytes:
    return kind_prefix(Kind.STANDBY) + b"s" + name.encode()


def all_standbys(rows: Reader) -> tuple[Standby, ...]:
    """Return all standbys, sorted by name."""
    return tuple(_decode(value) for _, value in rows_with_prefix(rows, standby_key("")))


def standby_holds(rows: Reader, state_time_ms: int) -> list[StandbyReport]:
    return holding_reports(all_standbys(rows), state_time_ms)
