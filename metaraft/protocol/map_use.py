"""What an operator reads, in a member's log and in the status, about a database that fills its LMDB map."""

from cluster.limits import GIB, MAP_BYTES_MIN, MAP_PERCENT_MAX, Limits
from cluster.text import human_bytes

MAP_PERCENT_WARNED = 75
"""From this share of the map on, the status warns."""


def describe_map(database_bytes: int, map_bytes: int, limits: Limits) -> str:
    """How full a member's map is, what follows from that, and the remedy."""
    use = f"its database fills {100 * database_bytes // map_bytes} % of the {human_bytes(map_bytes)} that it may have"
    if map_bytes <= (limits.map_bytes or MAP_BYTES_MIN) // 2:
        remedy = "restart the member with enough address space for limits.map_bytes (`ulimit -v`)"
    else:
        size = -(-2 * map_bytes // GIB)
        remedy = f"run `trilith settings set limits.map_bytes={size}GiB` and restart the members"
    if database_bytes >= map_bytes:
        return f"{use}, and takes no changes; {remedy}"
    return f"{use}, and takes only deletions from {MAP_PERCENT_MAX} % on; delete objects, or {remedy}"
