"""Keeps a cluster from serving clients after a start, until it knows that no standby has replaced it meanwhile.

* The wait is over once each standby that can be promoted has called the leader, or an operator has skipped the wait.
* A member remembers that for as long as its supervisor runs, so the restart of a process causes no wait.
* A member of a restarted host learns it from the others, if a majority has kept running. So a rolling restart causes no
  wait. Without such a majority the cluster has stopped, and the remaining members begin to wait too.
* The log says which standbys can be promoted. A leader that cannot commit that report keeps it in a file instead.

That file is `complete-standbys` in the leader's own folder. The other members and its mirror lack it.

The end of the wait is not in the log, because it must not outlast the next start of the cluster.
"""

from contextlib import suppress
from functools import partial
from pathlib import Path

import trio
from msgspec.structs import replace

from cluster.disk import write_file
from cluster.errors import Unavailable
from cluster.process import read_pid
from cluster.rpc.server import Reply, Request
from cluster.tasks import in_thread
from cluster.work_folder import PID_FILE, RUN_NAME, SERVING_SUFFIX
from metaraft.protocol.authorization import PeerAuthorizer
from metaraft.protocol.messages import StartState, encode
from metaraft.protocol.queries.chunks import SpaceFound
from metaraft.protocol.retry import decode_answer
from metaraft.protocol.standbys import WAITING_REASON, Standby, StandbyReport, hash_standby_secret


class StartWait:
    """One member's knowledge of the wait. `awaited` names the standbys for which a leader waits."""

    def __init__(self, marker: StartMarker | None = None, copies: UnloggedCopies | None = None) -> None:
        self._marker = marker
        self._copies = copies
        self.is_over = marker is not None and marker.is_set()
        self.awaited: tuple[str, ...] = ()
        self._changed = trio.Event()
        self._standbys: tuple[Standby, ...] = ()
        self._callers: set[bytes] = set()  # the hashes of the secrets of the standbys that have called

    async def keep_marker_updated(self) -> None:
        """Write the marker after each change, until cancelled."""
        while self._marker is not None:
            await self._changed.wait()
            self._changed = trio.Event()
            await trio.to_thread.run_sync(partial(self._marker.write, is_set=self.is_over), abandon_on_cancel=True)

    def assume_standbys(self, standbys: tuple[Standby, ...]) -> None:
        """Wait for these standbys until `check_standbys` is called. They may come from an outdated database."""
        self._standbys = standbys
        self._update_awaited()

    def check_standbys(self, standbys: tuple[Standby, ...]) -> None:
        """End the wait if it is for none of these standbys, which must come from a linearizable read."""
        self.assume_standbys(standbys)
        if not self.awaited:
            self.end()

    def record_call(self, credential: str) -> None:
        """Record that the standby with this credential still follows."""
        self._callers.add(hash_standby_secret(credential.partition(":")[2]))
        self._update_awaited()

    async def record_report(self, standby: Standby, report: StandbyReport) -> None:
        """Make the next start wait for a standby that reports a complete copy, even if its row says otherwise."""
        if self._copies is not None:
            await self._copies.update(
                standby.digest, is_unlogged=report.complete_ms > 0 and not standby.can_be_promoted
            )

    def end(self) -> None:
        if not self.is_over:
            self.is_over, self.awaited = True, ()
            self._changed.set()

    def state_for_peer(self, *, has_majority_without_peer: bool) -> StartState:
        return "waiting" if not self.is_over else "running" if has_majority_without_peer else "stopped"

    def compare_with_peer(self, theirs: StartState, *, has_majority_without_peer: bool) -> None:
        """Take note of the state of another voter, before the two exchange Raft messages."""
        if theirs == "running":
            self.end()
        elif theirs == "waiting" and self.is_over and not has_majority_without_peer:
            self.is_over = False
            self._callers.clear()
            self._update_awaited()
            self._changed.set()

    def refusal(self) -> Unavailable | None:
        """Return the error for the commands of clients, or None if the member does not wait."""
        return Unavailable("NotPrimary", WAITING_REASON) if self.awaited else None

    def add_to_query_result(self, encoded: bytes) -> bytes:
        """Add the awaited standbys to the encoded result of `GetSpace`. Return other results unchanged."""
        found = decode_answer(encoded)
        if not isinstance(found, SpaceFound):
            return encoded
        return encode(replace(found, space=replace(found.space, awaited_standbys=self.awaited)))

    def _update_awaited(self) -> None:
        unlogged = self._copies.digests if self._copies else frozenset()
        complete = (one for one in self._standbys if one.can_be_promoted or one.digest in unlogged)
        self.awaited = () if self.is_over else tuple(one.name for one in complete if one.digest not in self._callers)


def skip_start_wait(wait: StartWait, callers: PeerAuthorizer, request: Request, reply: Reply) -> None:
    """Handle SKIP_STANDBYS."""
    callers.require_client(request)
    wait.end()
    reply.ok(b"")


class UnloggedCopies:
    """The standbys that have reported a complete copy while the log took no entries, as on a server that has lost one
    of two drives. `digests` has the hashes of their secrets. The constructor blocks."""

    def __init__(self, member_folder: Path) -> None:
        self._file, self._lock = member_folder / "complete-standbys", trio.Lock()
        self.digests = frozenset[bytes]()
        with suppress(OSError, ValueError):
            self.digests = frozenset(map(bytes.fromhex, self._file.read_text().split()))

    async def update(self, digest: bytes, *, is_unlogged: bool) -> None:
        if is_unlogged != (digest in self.digests):
            async with self._lock:
                digests = self.digests | {digest} if is_unlogged else self.digests - {digest}
                with suppress(OSError):  # the standby's next call tries again
                    await in_thread(write_file, self._file, "\n".join(sorted(map(bytes.hex, digests))).encode())
                    self.digests = digests


class StartMarker:
    """The file that tells a member's next process that the wait is over. It is valid for one run of the supervisor.

    All methods block.
    """

    def __init__(self, base: str, member: str) -> None:
        self._file, pid_file = Path(base, RUN_NAME, member + SERVING_SUFFIX), Path(base, RUN_NAME, PID_FILE)
        self._supervisor = ""
        with suppress(OSError):
            if pid := read_pid(pid_file):
                self._supervisor = f"{pid} {pid_file.stat().st_mtime_ns}"

    def is_set(self) -> bool:
        with suppress(OSError):
            return bool(self._supervisor) and self._file.read_bytes() == self._supervisor.encode()
        return False

    def write(self, *, is_set: bool) -> None:
        if self._supervisor:
            with suppress(OSError):  # the next process then waits for the standbys
                self._file.write_bytes(self._supervisor.encode() * is_set)
