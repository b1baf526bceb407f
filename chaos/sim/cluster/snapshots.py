"""Simulates the transfer of a database snapshot to a member that needs log entries which the leader has already
dropped.

In virtual time, the sending member follows `metaraft.snapshot.serve`, and the receiving member follows
`metaraft.snapshot.fetch`. A snapshot (the rows as of one log entry) is sent in pieces, which may be lost and are then
requested again. Its file on the simulated disk contains only the snapshot's name; the machine keeps the rows under that
name. The installation runs the product's own code on the simulated disk: `install.write_install_marker` writes the
marker, and `install.finish_snapshot_install` acts on it at the next start.
"""

import errno
from collections.abc import Callable
from typing import NamedTuple

from chaos.sim.cluster.database import CLUSTER_ID, MEMBER_DIRECTORY, NAME_BYTES, Snapshot
from chaos.sim.cluster.member import MemberProcess
from cluster.disk import write_all
from cluster.errors import Refused
from metaraft.protocol.messages import LeaderUpdate
from metaraft.snapshot import fetch, install
from metaraft.snapshot.fetch import FAILURES_MAX, RETRY_S
from metaraft.snapshot.log_retention import LogRetention
from metaraft.snapshot.snapshot_file import SnapshotInfo

CREATE_S, VERIFY_S, EXIT_S = 0.2, 0.1, 0.03
"""Mean times to create a snapshot, to verify it, and for a process to exit after it has marked a snapshot for
installation.

They are mostly longer than the real times, so that other members act in the meantime.
"""

PIECES = 4
PIECE_BYTES = 2000


class SnapshotRequest(NamedTuple):
    """A simulated SNAPSHOT_OFFER call, which requests a snapshot that is newer than the log entry `last_index`."""

    last_index: int


class SnapshotOffer(NamedTuple):
    """The response to a SnapshotRequest."""

    snapshot: Snapshot


class PieceRequest(NamedTuple):
    """A simulated SNAPSHOT_READ call, which requests one piece of a snapshot.

    If `number` equals `PIECES`, it stands for SNAPSHOT_DONE: no more pieces are needed.
    """

    name: str
    number: int


class Piece(NamedTuple):
    """The response to a PieceRequest."""

    name: str
    number: int


type Frame = SnapshotRequest | SnapshotOffer | PieceRequest | Piece


class SnapshotTransfer:
    """The snapshot transfers of one simulated member process, both as the sender and as the receiver."""

    def __init__(self, process: MemberProcess, send: Callable[[int, Frame], None]) -> None:
        self._process = process
        self._send = send
        self._world = process.world
        self.retention = LogRetention()
        # state as the sender of a snapshot
        self._snapshot: Snapshot | None = None
        self._is_taking = False
        # state as a lagging member that receives a snapshot
        self.fetching: Snapshot | None = None
        """The snapshot that is being fetched."""
        self._pieces = 0
        self._needed = self._requesting = self._got_response = False
        self._sources: tuple[int, ...] = ()
        self._source = self._turns = self._attempts_left = self._index_min = 0

    def receive(self, sender: int, frame: Frame) -> None:
        """Handle a snapshot transfer frame from another member."""
        match frame:
            case SnapshotRequest(last_index):
                self._on_snapshot_request(sender, last_index)
            case PieceRequest(name, number):
                self._on_piece_request(sender, name, number)
            case SnapshotOffer(snapshot):
                self._on_snapshot_offer(snapshot)
            case Piece(name, number):
                self._on_snapshot_piece(name, number)

    # ---- as the sender of a snapshot

    def _on_snapshot_request(self, slot: int, last_index: int) -> None:
        process, snapshot = self._process, self._snapshot
        if snapshot is not None and snapshot.info.index > last_index:
            self._send(slot, SnapshotOffer(snapshot))
        elif process.database.applied > last_index and not self._is_taking:
            self._is_taking = True
            process.call_later(self._world.random_delay(CREATE_S), self._on_snapshot_taken, self._take_snapshot())

    def _take_snapshot(self) -> Snapshot:
        """Return a snapshot of the committed rows. Like one read transaction, it contains nothing that is committed
        later."""
        process = self._process
        rows, index = process.database.committed_rows(), process.database.applied
        term = process.journal.term_at(index)
        assert term is not None, "the log was compacted beyond the applied index"
        process.cluster.count("snapshots begun")
        if not process.logic.is_leader:
            process.cluster.count("snapshots begun by followers")
        name = f"{process.cluster.checker.counts['snapshots begun']:0{2 * NAME_BYTES}x}"
        return Snapshot(SnapshotInfo(CLUSTER_ID, index, term, f"{rows.set_hash:x}", PIECES * PIECE_BYTES, name), rows)

    def _on_snapshot_taken(self, snapshot: Snapshot) -> None:
        self._snapshot, self._is_taking = snapshot, False
        self._process.cluster.count("snapshots made")

    def _on_piece_request(self, slot: int, name: str, number: int) -> None:
        snapshot = self._snapshot
        if snapshot is not None and snapshot.name == name and number < PIECES:
            self._send(slot, Piece(name, number))

    # ---- as a lagging member that receives a snapshot

    def on_leader_status(self, leader: int, leader_status: LeaderUpdate) -> None:
        """Handle the leader's periodic `LeaderUpdate`, and request a snapshot if it says that this member needs one."""
        slot = self._process.slot
        connected = [other for other, channel in self._process.channels.items() if channel.outgoing is not None]
        self._sources, self._index_min = (
            (*leader_status.connected_snapshot_sources(connected), leader),
            leader_status.retained.get(slot, 0),
        )
        self._needed = slot in leader_status.need_snapshot
        if self._needed and not self._requesting:
            self._request_snapshot()

    def _request_snapshot(self) -> None:
        """Request a snapshot, and repeat the request for as long as no response arrives."""
        self._requesting = self._needed
        if not self._needed:
            return
        is_verifying = self.fetching is not None and self._pieces == PIECES
        if not self._got_response and not is_verifying:
            if self._attempts_left <= 0:
                self._source = self._sources[self._turns % len(self._sources)]
                # Each member that could send a snapshot gets two requests, because the first request only starts the
                # creation of the snapshot.
                self._turns, self._attempts_left = self._turns + 1, 2
            self._attempts_left -= 1
            self._send(self._source, SnapshotRequest(max(self._process.journal.last_index, self._index_min - 1)))
        self._got_response = False
        self._process.call_later(RETRY_S, self._request_snapshot)

    def _on_snapshot_offer(self, snapshot: Snapshot) -> None:
        if not self._needed:
            return
        process = self._process
        try:
            install.require_snapshot_beyond_log(snapshot.info, process.journal)
            if self.fetching is None or self.fetching.info != snapshot.info:
                self._start_fetching_snapshot(snapshot)
        except Refused:
            self.fetching = None
            return
        except OSError as error:
            if error.errno != errno.ENOSPC:
                raise
            return
        self._got_response = True
        self._send(self._source, PieceRequest(snapshot.name, self._pieces))

    def _start_fetching_snapshot(self, snapshot: Snapshot) -> None:
        disk = self._process.member.disk
        self.fetching, self._pieces = None, 0
        fd = disk.create(install.fetched_snapshot_path(MEMBER_DIRECTORY))
        write_all(disk, fd, bytes.fromhex(snapshot.name), 0)
        disk.close(fd)
        self.fetching = snapshot

    def _on_snapshot_piece(self, name: str, number: int) -> None:
        if self.fetching is None or (self.fetching.name, self._pieces) != (name, number):
            return
        self._got_response, self._attempts_left = True, FAILURES_MAX
        self._pieces += 1
        if self._pieces < PIECES:
            self._send(self._source, PieceRequest(name, self._pieces))
        else:
            verify_s = self._world.random_delay(VERIFY_S) + self._process.cluster.verify_extra_s
            self._process.call_later(verify_s, self._install_snapshot, self.fetching)

    def _install_snapshot(self, snapshot: Snapshot) -> None:
        """Mark a completely received snapshot for installation, and restart the process."""
        process, disk = self._process, self._process.member.disk
        if self.fetching is not snapshot:
            return
        fd = disk.open(install.fetched_snapshot_path(MEMBER_DIRECTORY))
        disk.fsync(fd)
        disk.close(fd)
        self._send(self._source, PieceRequest(snapshot.name, PIECES))
        self.fetching = None
        if not self._needed:
            return
        process.member.snapshots[snapshot.name] = snapshot
        try:
            fetch.require_log_after_snapshot(snapshot.info, self._index_min)
            install.write_install_marker(MEMBER_DIRECTORY, snapshot.info, process.journal, disk)
        except Refused:
            process.cluster.count("snapshots refused before installation")
            return
        self._world.trace(process.member.name, "marks a snapshot of entry {} for installation", snapshot.info.index)
        process.call_later(self._world.random_delay(EXIT_S), process.member.restart, process)
