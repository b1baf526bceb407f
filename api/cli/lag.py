"""Formats the replication lag of a bucket for display."""

from api.core.operations.replication.states import LinkState
from cluster.text import human_bytes, plural


def describe_replication_lag(link: LinkState) -> str:
    """Return a phrase that says how far a replication target is behind, or "up to date"."""
    states = ["searching for existing versions"] if link.searching else []
    if link.waiting:
        states.append(
            f"{plural(link.waiting, 'version')} ({human_bytes(link.waiting_bytes)}) and {link.lag_s:,.0f} s behind"
        )
    return ", ".join(states + link.problem_descriptions) or ("no versions pending" if link.error else "up to date")
