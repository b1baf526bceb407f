"""Removes the files of a member from this host after the member has moved to another host."""

import shutil
from collections.abc import Iterable, Iterator
from contextlib import suppress
from pathlib import Path

import trio

from api.admin.hosts.places import MemberPlace
from cluster.config import Config
from cluster.local.hosts import LISTEN_FILE, own_host
from cluster.local.supervisor import RUN_NAME, ask_to_end
from metaraft.members.folders import incarnation_of, lock_journal
from metaraft.mirror import newer_state
from metaraft.server import crash_marker
from metaraft.storage import stamp

END_S = 30.0
"""How long the former process may take to end (chosen)."""

_POLL_S = 0.1


async def remove_leftovers(config: Config, members: Iterable[MemberPlace]) -> list[str]:
    """End the processes, and delete the folders and keys. Returns the names of these members."""
    removed = []
    for name, folder in _moved_away(config, members):
        ask_to_end(Path(config.base, RUN_NAME), name)
        with trio.move_on_after(END_S):  # otherwise the next invitation tries again
            while (lock := lock_journal(folder)) is None:  # noqa: ASYNC110 - another process has the lock
                await trio.sleep(_POLL_S)
            with lock:
                _delete(config, name, folder)
            removed.append(name)
    return removed


def _moved_away(config: Config, members: Iterable[MemberPlace]) -> Iterator[tuple[str, Path]]:
    """The name and the folder of each member whose incarnation here is retired, and whose successor votes elsewhere."""
    here, folders = own_host(config), {node.name: config.path(node.directory) for node in config.member}
    for member in members:
        folder = folders.get(member.name)
        if folder and member.host != here and member.votes and incarnation_of(folder) in member.retired:
            yield member.name, folder


def _delete(config: Config, name: str, folder: Path) -> None:
    """The operator may have put other things into the folder, even a disk, so this deletes only the member's own
    files."""
    (config.path(config.identity.tls) / f"{name}.key").unlink(missing_ok=True)
    for file in (LISTEN_FILE, crash_marker.FILE, crash_marker.BEFORE, stamp.FILE, newer_state.FILE):
        (folder / file).unlink(missing_ok=True)
    for part in ("store", "journal"):  # the journal comes last, because the next attempt needs its incarnation
        shutil.rmtree(folder / part, ignore_errors=True)
    with suppress(OSError):  # not empty, or a mount point
        folder.rmdir()
