"""Words for how far the replication of a bucket is behind."""

from api.core.operations.replication.states import LinkState
from cluster.text import human_bytes, plural


def describe_lag(link: LinkState) -> str:
    """What a target still lacks."""
    states = ["searching for existing versions"] if link.searching else []
    if link.waiting:
        states.append(
            f"{plural(link.waiting, 'version')} ({human_bytes(link.waiting_bytes)}) and {link.lag_s:,.0f} s behind"
        )
    return ", ".join(states + link.shortfalls) or ("nothing waits" if link.error else "up to date")
