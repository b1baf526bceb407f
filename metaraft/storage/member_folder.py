"""A member's folder: the paths of its journal and database, and their creation for a new member."""

import contextlib
from pathlib import Path

from cluster.config import Config, MemberConfig
from cluster.disk import sync_directory
from cluster.errors import Refused
from metaraft.journal.journal import Journal
from metaraft.protocol.addresses import write_listen_address
from metaraft.raft.membership import Membership, SlotAssignment
from metaraft.storage.database import DatabaseOrigin, Store
from metaraft.storage.filesystem import disable_copy_on_write


def journal_directory(config: Config, node: MemberConfig) -> Path:
    return config.path(node.directory) / "journal"


def store_directory(config: Config, node: MemberConfig) -> Path:
    return config.path(node.directory) / "store"


def open_journal(config: Config, node: MemberConfig) -> Journal:
    """Open the journal of a stopped member, and check that it has the incarnation (the number that distinguishes a
    member from those it replaced) given in the configuration."""
    folder = journal_directory(config, node)
    return Journal.open(
        folder, cluster_id=config.cluster_id, slot=node.slot, incarnation=node.incarnation, limits=config.limits
    )


def create_member_files(
    config: Config, node: MemberConfig, origin: DatabaseOrigin | None = None, *, incarnation: str = "", listen: str = ""
) -> None:
    """Create the journal and the database of a new member. Blocks; call it in a thread.

    For a member that replaces another, pass its `incarnation`, and its `listen` address if that differs. Raises Refused
    (MemberExists) if the folder already has a member, OSError if the drive fails, and any error from `origin`.
    """
    directory = config.path(node.directory)
    if (directory / "journal").exists() or (directory / "store").exists():
        raise Refused(
            "MemberExists", f"{directory} already holds a member; replacing its files would lose its Raft votes"
        )
    directory.mkdir(parents=True, exist_ok=True)
    with contextlib.suppress(OSError):  # if this fails, `metaraft.__main__` logs a warning at each start
        disable_copy_on_write(directory)
    if listen:
        write_listen_address(directory, listen)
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
    """Return the membership with which the cluster was created."""
    return Membership(
        {slot: SlotAssignment(incarnation) for slot, incarnation in config.founding_member_incarnations.items()}
    )
