"""Stops a member for good once it finds that its cluster has been replaced by a recovery (`cluster.successors`).

Two lost hosts of three that return would otherwise form the old cluster again. They dial the address of the third
member, where the recovered cluster now responds.
"""

from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path

import trio

from cluster.config import Config, TcpAddress
from cluster.disk import write_file
from cluster.errors import Refused
from cluster.identity import read_cluster_keys
from cluster.idle import sleep_until_next_poll
from cluster.local.hints import recovered_cluster_advice
from cluster.rpc.server import Channel
lazy from cluster.successors import is_issuer_of_successor, read_certificate_issuer

MARKER_FILE = "recovered-elsewhere"

_START_S, _START_POLL_S = 5.0, 0.1  # frequent polls after a start let the member stop before the first election
_RECHECK_S = 5.0


def refuse_if_recovered_elsewhere(folder: Path) -> None:
    """Raise Refused (RecoveredElsewhere) if the member in `folder` has found a successor of its cluster. Blocks."""
    with suppress(OSError):
        raise _recovered_error((folder / MARKER_FILE).read_text("utf-8", "replace"), folder)


async def watch_for_successor(config: Config, folder: Path, channels: Mapping[int, Channel]) -> None:
    """Raise Refused (RecoveredElsewhere) once a successor responds at the address of another member."""
    began = trio.current_time()
    while True:
        remote = {one.dial: one.is_foreign for one in channels.values() if isinstance(one.dial, TcpAddress)}
        foreign = [address for address, is_foreign in remote.items() if is_foreign]
        for address in foreign:
            await trio.to_thread.run_sync(_check_address, config, folder, address, abandon_on_cancel=True)
        if foreign:
            await trio.sleep(_RECHECK_S)
        elif remote and trio.current_time() < began + _START_S:
            await trio.sleep(_START_POLL_S)
        else:
            await sleep_until_next_poll(1.0, ticks=2)


def _check_address(config: Config, folder: Path, address: TcpAddress) -> None:
    try:
        keys = read_cluster_keys(config.path(config.identity.cluster_key))
    except Refused:  # a host that only runs a member may lack the key
        return
    if is_issuer_of_successor(read_certificate_issuer(address) or "", config.cluster_id, keys):
        with suppress(OSError):  # the member must also stop on a full drive
            write_file(folder / MARKER_FILE, address.host.encode())
        raise _recovered_error(address.host, folder)


def _recovered_error(host: str, folder: Path) -> Refused:
    undo = f"To go back to this cluster instead, stop that one and delete {folder / MARKER_FILE}"
    return Refused("RecoveredElsewhere", f"{recovered_cluster_advice(host)}. {undo}")
