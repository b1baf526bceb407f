"""The warning about a metadata database that is filling its LMDB map (its maximum size). It appears in the member's log
and in the status."""

from cluster.limits import GIB, MAP_BYTES_MIN, MAP_PERCENT_MAX, Limits
from cluster.text import human_bytes

MAP_WARNING_PERCENT = 75
"""The percentage of the LMDB map in use from which the status shows a warning."""


def describe_map_usage(database_bytes: int, map_bytes: int, limits: Limits) -> str:
    """Return a warning that states how full a member's LMDB map is, what the consequence is, and how to fix it."""
    use = (
        f"its metadata database uses {100 * database_bytes // map_bytes} % of its maximum size of "
        f"{human_bytes(map_bytes)}"
    )
    if map_bytes <= (limits.map_bytes or MAP_BYTES_MIN) // 2:
        remedy = "restart the member with enough address space for limits.map_bytes (`ulimit -v`)"
    else:
        size = -(-2 * map_bytes // GIB)
        remedy = f"run `trilith settings set limits.map_bytes={size}GiB` and restart the members"
    if database_bytes >= map_bytes:
        return f"{use}, and accepts no more changes; {remedy}"
    return f"{use}, and accepts only deletions once it reaches {MAP_PERCENT_MAX} %; delete objects, or {remedy}"
