"""The row keys of standbys, and the lookups that commands, queries and members share. Only reads rows."""

import msgspec

from metaraft.protocol.standbys import HOLD_MS, Standby, StandbyReport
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
    """Return the reports of the standbys for which the cluster keeps garbage and log entries."""
    return [one.report for one in all_standbys(rows) if one.report and state_time_ms < one.reported_ms + HOLD_MS]
