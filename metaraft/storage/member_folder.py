"""The folder of a member: paths of its journal and database, and how those of a new member are created."""

import contextlib
from pathlib import Path

from cluster.config import Config, MemberConfig
from cluster.disk import sync_directory
from cluster.errors import Refused
from metaraft.journal.journal import Journal
from metaraft.protocol.addresses import write_listen
from metaraft.raft.membership import Membership, SlotAssignment
from metaraft.storage.database import Origin, Store
from metaraft.storage.filesystem import write_in_place


def journal_directory(config: Config, node: MemberConfig) -> Path:
    return config.path(node.directory) / "journal"


def store_directory(config: Config, node: MemberConfig) -> Path:
    return config.path(node.directory) / "store"


def open_journal(config: Config, node: MemberConfig) -> Journal:
    """Open the journal of a stopped member that has the incarnation of the configuration."""
    folder = journal_directory(config, node)
    return Journal.open(
        folder, cluster_id=config.cluster_id, slot=node.slot, incarnation=node.incarnation, limits=config.limits
    )


def prepare(
    config: Config, node: MemberConfig, origin: Origin | None = None, *, incarnation: str = "", listen: str = ""
) -> None:
    """Create the journal and database of a new member: of the first incarnation, or of a successor in its slot, which
    may have another `listen` address. Blocking. Raises Refused (MemberExists), OSError, and what `origin` raises."""
    directory = config.path(node.directory)
    if (directory / "journal").exists() or (directory / "store").exists():
        raise Refused("MemberExists", f"{directory} already holds a member; a new one would forget its votes")
    directory.mkdir(parents=True, exist_ok=True)
    with contextlib.suppress(OSError):  # `metaraft.__main__` warns of the consequence at each start
        write_in_place(directory)
    if listen:
        write_listen(directory, listen)
    Store.create(
        store_directory(config, node),
        cluster_id=config.cluster_id,
        limits=config.limits,
        origin=origin,
        initial_membership=initial_membership(config),
        founding_level=config.founding_level,
    )
    Journal.create(
        journal_directory(config, node),
        cluster_id=config.cluster_id,
        slot=node.slot,
        incarnation=incarnation or node.incarnation,
    )
    sync_directory(directory.parent)


def initial_membership(config: Config) -> Membership:
    """The slot assignments that a cluster is created with."""
    return Membership({slot: SlotAssignment(incarnation) for slot, incarnation in config.first_incarnations.items()})
