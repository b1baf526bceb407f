"""Checks the statements of the status that a drive or a host may be lost, against the files on the drives.

The check takes only the list of disks and voters from the status. It reads no metadata: a replica counts if its bytes
have the right hash, and a fragment is recognized by its trailer (`api.core.data.coding.fragments`).

| the status says | what must hold without any one drive, or host |
|---|---|
| `ok`, and that it survives the loss | each object is readable, and a majority of the voters has its database |
| the loss of any one drive can already be tolerated | the same |
| no data is at risk, although a drive has failed | each object is readable from the disks that work |
"""

import os
import struct
from collections import defaultdict
from collections.abc import Callable, Collection, Iterator, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any, NamedTuple

import trio

from chaos.sim.whole.cluster import Cluster
from chaos.sim.whole.kept_objects import DurableObjectsClient
from chunkd.protocol.chunk_format import compute_id_and_hashes
from chunkd.store.contents import Replica, list_replicas
from chunkd.store.layout import read_format
from cluster.errors import Refused
from metaraft.storage.stamp import database_file_path

POLL_S = 1.0
"""How often the simulator reads the status during the faults."""

_TRAILER = struct.Struct("<32sQBBBB8s")


class Piece(NamedTuple):
    """A replica, or the fragment `number` of a stripe, on a drive. A replica has the coding 1+0."""

    drive: Path
    coding: tuple[int, int]
    number: int


class LossClaimChecker:
    """Checks each status that the simulator reads."""

    def __init__(self, cluster: Cluster, kept: DurableObjectsClient) -> None:
        self._cluster, self._kept = cluster, kept
        self.has_promised_to_survive_drive_loss = False
        """Whether the latest status says that the cluster keeps serving without any one drive."""
        # The chunk, coding and index of each fragment that was seen intact, by the fragment's id.
        self._fragments: dict[bytes, tuple[bytes, tuple[int, int], int]] = {}
        cluster.begin_status_check = self._begin_check

    async def poll(self) -> None:
        """Read the status repeatedly from all hosts in turn, until cancelled."""
        while True:
            for api in range(len(self._cluster.servers)):
                await self._cluster.status(api)
                await trio.sleep(POLL_S)

    def _begin_check(self) -> Callable[[Mapping[str, Any]], None]:
        """Return the check of a status that is about to be requested. It covers the objects acknowledged until now."""
        chunks, erasures = dict(self._kept.paths_by_chunk), self._cluster.erasures

        def check(status: Mapping[str, Any]) -> None:
            if erasures == self._cluster.erasures:  # otherwise the status may describe the previous contents
                self._check_claims(status, chunks)

        return check

    def _check_claims(self, status: Mapping[str, Any], chunks: Mapping[bytes, str]) -> None:
        claims = [*_find_claims(status)]
        self.has_promised_to_survive_drive_loss = any(one.domain == "drive" and one.covers_quorum for one in claims)
        if not claims:
            return
        working = {
            one["disk_id"] for one in status["chunkds"] if one["state"] in ("ok", "starting", "full", "read_only")
        }
        pieces, voters = self._find_pieces(working), [one for one in status["members"] if not one["joining"]]
        databases = self._find_databases({one["name"] for one in voters})
        for claim in claims:
            self._cluster.count(f"checked claims: {claim.text}")
            for lost in self._failure_domains(claim.domain):
                harm = next(
                    (f"{path} cannot be read" for one, path in chunks.items() if not _is_readable(pieces[one], lost)),
                    "",
                )
                left = {name for name, drive in databases if drive not in lost}
                if claim.covers_quorum and 2 * len(left) <= len(voters):
                    harm = f"only {len(left)} of {len(voters)} voters have a database"
                if harm:
                    names = ", ".join(str(one.relative_to(Path.cwd())) for one in lost)
                    self._cluster.transcript.record(f"the status reports: {status['reasons']}")
                    self._cluster.transcript.finish_seed(
                        f"loss claim: the status says {claim.text!r}, but without {names} {harm}"
                    )

    def _failure_domains(self, kind: str) -> list[list[Path]]:
        hosts = [[drive.folder for drive in server.drives] for server in self._cluster.servers]
        return hosts if kind == "host" else [[drive] for drives in hosts for drive in drives]

    def _find_pieces(self, disk_ids: Collection[str]) -> Mapping[bytes, set[Piece]]:
        """Return the intact replicas and fragments on these disks, by the id of their chunk.

        A replica that a fault has corrupted counts too, because only a read or a scrub can reveal bit rot.
        """
        found, rotten = defaultdict[bytes, set[Piece]](set), self._kept.corrupted_replicas
        for disk in self._cluster.disks():
            with suppress(Refused):  # the disk is being formatted
                if read_format(disk).disk_id not in disk_ids:
                    continue
                files = [one.name[1] for one in rotten if one.path.is_relative_to(disk)]
                for replica in (one for one in list_replicas(disk) if one.state == "live"):
                    if (content := _read_if_intact(replica)).endswith(b"TRIFRAGM"):
                        chunk_id, _, k, m, index, *_ = _TRAILER.unpack(content[-_TRAILER.size :])
                        self._fragments[replica.name[1]] = chunk_id, (k, m), index
                    files += [replica.name[1]] * bool(content)
                for file_id in files:
                    chunk_id, coding, index = self._fragments.get(file_id, (file_id, (1, 0), 0))
                    found[chunk_id].add(Piece(disk.parent, coding, index))
        return found

    def _find_databases(self, members: Collection[str]) -> set[tuple[str, Path]]:
        """Return the name and the drive of each of the `members` that has a database file."""
        drives = (drive.folder for server in self._cluster.servers for drive in server.drives)
        return {(name, drive) for drive in drives for name in members if database_file_path(drive / name).exists()}


class _Claim(NamedTuple):
    text: str
    domain: str
    covers_quorum: bool


def _find_claims(status: Mapping[str, Any]) -> Iterator[_Claim]:
    texts = " ".join(one["text"] for one in status.get("findings", ()))
    for domain in ("drive", "host") if status["state"] == "ok" else ():
        if status["protection"][f"survives_{domain}"] and not status["protection"]["single_copy_buckets"]:
            yield _Claim(f"ok, survives the loss of a {domain}", domain, covers_quorum=True)
    for text, covers_quorum in (("any one drive can already be tolerated", True), ("no data is at risk", False)):
        if text in texts:
            yield _Claim(text, "drive", covers_quorum)


def _is_readable(pieces: Collection[Piece], lost: Collection[Path]) -> bool:
    indexes = defaultdict[tuple[int, int], set[int]](set)
    for piece in (one for one in pieces if one.drive not in lost):
        indexes[piece.coding].add(piece.number)
    return any(len(found) >= k for (k, _), found in indexes.items())


def _read_if_intact(replica: Replica) -> bytes:
    with replica.path.open("rb") as file:
        content = os.pread(file.fileno(), replica.length, replica.offset)
    return content if compute_id_and_hashes(content)[0] == replica.name[1] else b""
