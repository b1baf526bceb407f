"""The replication of buckets to other stores in the status."""

from api.operations.replication.states import LinkState, link_states, read_links
from cluster.errors import TrilithError
from cluster.text import plural
from metaraft.protocol.calls import MetaCalls
from metaraft.protocol.client import Metadata

LINKS_NAMED = 5


async def read_link_states(meta: Metadata, deadline: float) -> list[LinkState] | None:
    """The links, or None if the metadata does not respond."""
    try:
        return link_states(await read_links(MetaCalls(meta, until=deadline)))
    except TrilithError:
        return None


def replication_notes(links: list[LinkState]) -> list[str]:
    """A line for each of the links that are furthest behind, and one for the others."""
    links = sorted(links, key=lambda link: (not (link.error or link.failed), -link.lag_s))
    notes = [f"replication of {link.bucket} to {link.target}: {_state(link)}" for link in links[:LINKS_NAMED]]
    if more := links[LINKS_NAMED:]:
        behind = plural(sum(link.waiting for link in more), "version")
        notes.append(f"replication of {plural(len(more), 'more bucket')}: {behind} behind")
    return notes


def _state(link: LinkState) -> str:
    states = ["searching for existing versions"] if link.searching else []
    if link.waiting:
        states.append(f"{plural(link.waiting, 'version')} and {link.lag_s:,.0f} s behind")
    if link.failed:
        states.append(f"{link.failed:,} failed: see `trilith replication list {link.bucket}`")
    if link.unsendable:
        states.append(f"{link.unsendable:,} with a client's key left out")
    return "; ".join([*states, link.error] if link.error else states) or "up to date"
