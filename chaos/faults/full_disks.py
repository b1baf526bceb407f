"""Fills the disk of one member or of all members, on real processes under load.

Each affected member has its folder on its own small file system (tmpfs, or btrfs in an image file). `run` starts
`python -P -m chaos.faults.full_disks` in a new mount namespace, so the mounts are visible only to that process and its
children.

A ballast file takes all free space, to the last byte.
* If only one member is full, no write may be refused, even after that member has fallen behind. The full member is the
  leader in every second round.
* If all members are full, writes that need more space must be refused with the reason, while reads and deletes work.
  When deletes have used up the preallocated space, deletes must be refused too, while reads still work.

No member may exit, and all must continue without a restart once the ballast file is deleted. At the end, the members'
data is copied back into their ordinary folders for inspection.
"""

import logging
import os
import shutil
import subprocess
import sys
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path

import msgspec
import structlog
import trio

from api.client.names import Name
from api.client.paths import object_path
from api.client.terminal import unwrap_interrupt
from chaos.faults.harness import Extent, Harness, run_rounds, running
from chaos.harness.http_client import Connection, ConnectionFailed
from chaos.harness.processes import Roles
from chaos.harness.termination import Terminated, unless_terminated
from chaos.load.run_log import Run
from cluster.errors import OutcomeUnknown, Unavailable
from cluster.identity import operator_identity
from cluster.limits import MIB
from metaraft.members.operator import connected
from metaraft.raft.membership import LAG_MAX
from metaraft.storage.filesystem import write_in_place

TARGETS = ("one", "all")

FILE_SYSTEMS = ("tmpfs", "btrfs")

NOT_MOUNTED = 3
"""The exit code of the subprocess if it cannot mount the test file systems."""

DISK_BYTES = {"tmpfs": 160 * MIB, "btrfs": 320 * MIB}
"""The size of each test file system. btrfs needs more, because it reserves space for its own metadata."""

FREE_BYTES_MIN = 48 * MIB

REFUSED_S_MAX = 15.0  # time limit from filling the disk until a write is refused
RESUMED_S_MAX = 30.0  # time limit from freeing the space until a write is accepted
DELETES_S_MAX = 45.0  # time limit until deletes on a full disk are refused too
BEHIND_S_MAX = 120.0  # time limit for a full member to fall behind, and again to catch up
DELETE_CLIENTS = 8
FULL_S_MIN = 3.0
TERMINATION_S_MAX = 60.0  # time limit for the subprocess to stop its cluster after SIGTERM

_PROBE = object_path(Name("default", "full/probe"))

_LIMITS = {
    "journal_segment_bytes": MIB,  # small, because deletes must use up one preallocated segment
    "preallocate_bytes": 16 * MIB,
    "free_bytes_min": FREE_BYTES_MIN,
    "free_percent_min": 0.0,
}


async def run(
    folder: Path,
    target: str,
    extent: Extent,
    *,
    seed: int,
    clients: int = 16,
    file_system: str = "tmpfs",
    say: Callable[[str], None],
) -> Run:
    """Repeatedly fill and free the disks of a new cluster in `folder`, in a subprocess with its own mount namespace.

    Raises subprocess.CalledProcessError if the subprocess fails.
    """
    report = folder.with_name(f"{folder.name}-report")
    namespace = ["unshare", "--mount", *([] if os.getuid() == 0 else ["--map-root-user"])]
    program = [sys.executable, "-P", "-m", "chaos.faults.full_disks", str(folder), target]
    options = [msgspec.json.encode(extent).decode(), str(seed), str(clients), file_system, str(report)]
    process = await trio.lowlevel.open_process([*namespace, *program, *options], stderr=subprocess.PIPE)
    assert process.stderr is not None
    rest = b""
    try:
        async for data in process.stderr:
            *lines, rest = (rest + data).split(b"\n")
            for line in lines:
                say(line.decode(errors="replace"))
        code = await process.wait()
    finally:
        await _terminate(process)
    if code != 0:
        raise subprocess.CalledProcessError(code, program)
    return msgspec.json.decode(report.read_bytes(), type=Run)


async def _terminate(process: trio.Process) -> None:
    """If the subprocess is still running, send it SIGTERM so that it stops its cluster, and kill it after a timeout."""
    with trio.CancelScope(shield=True):
        if process.poll() is None:
            process.terminate()
            with trio.move_on_after(TERMINATION_S_MAX):
                await process.wait()
            process.kill()
        await process.wait()


@dataclass
class _Disks:
    """The small test file systems that are mounted on the folders of some members."""

    places: list[Path]
    file_system: str

    def mount(self) -> None:
        for place in self.places:
            _copy(place, _beside(place, "aside"))
            self._mount_at(place)
            write_in_place(place)  # turns off copy-on-write on btrfs, as is done for a new member
            _copy(_beside(place, "aside"), place)
            shutil.rmtree(_beside(place, "aside"))

    def _mount_at(self, place: Path) -> None:
        size = DISK_BYTES[self.file_system]
        if self.file_system == "tmpfs":
            _run("mount", "-t", "tmpfs", "-o", f"size={size},mode=700", "none", place)
            return
        image = _beside(place, "img")
        with image.open("wb") as file:
            file.truncate(size)
        _run("mkfs.btrfs", "--quiet", image)
        _run("mount", "-o", "loop", image, place)

    def unmount(self) -> None:
        self.empty()
        for place in self.places:
            _copy(place, _beside(place, "aside"))
            _run("umount", place)
            _beside(place, "img").unlink(missing_ok=True)
            shutil.rmtree(place)
            _beside(place, "aside").rename(place)

    def fill(self) -> None:
        for place in self.places:
            with (place / "ballast").open("ab") as file:
                _allocate_all(file.fileno(), place)

    def empty(self) -> None:
        for place in self.places:
            (place / "ballast").unlink(missing_ok=True)


def _beside(place: Path, suffix: str) -> Path:
    return place.with_name(f"{place.name}.{suffix}")


def _copy(source: Path, target: Path) -> None:
    target.mkdir(mode=0o700, exist_ok=True)
    _run("cp", "-a", f"{source}/.", target)


def _run(*command: str | Path) -> None:
    subprocess.run(command, check=True, stdout=subprocess.DEVNULL)  # noqa: S603


def _allocate_all(file: int, place: Path) -> None:
    facts = os.statvfs(place)
    size = facts.f_bavail * facts.f_frsize
    while size >= facts.f_frsize:
        try:
            os.posix_fallocate(file, os.fstat(file).st_size, size)
        except OSError:  # less space is free than reported, or another process used some
            size //= 2


def _create(folder: Path, target: str, file_system: str) -> tuple[Roles, _Disks]:
    """Create the cluster, and mount small file systems on the folders of one member or of all members."""
    roles = Roles(folder)
    limits = msgspec.structs.replace(roles.config.limits, **_LIMITS)
    roles.configure(msgspec.structs.replace(roles.config, limits=limits))
    members = roles.config.member if target == "all" else roles.config.member[-1:]
    disks = _Disks([roles.config.path(member.directory) for member in members], file_system)
    disks.mount()
    return roles, disks


async def _run_mounted(roles: Roles, disks: _Disks, target: str, extent: Extent, seed: int, clients: int) -> Run:
    try:
        async with running(roles, "full disk", target, seed=seed, clients=clients, say=_say) as harness:
            fills = _Fills(harness, roles, disks)
            return await run_rounds(harness, extent, fills.fill_all if target == "all" else fills.fill_one)
    finally:
        disks.unmount()


def _say(text: str) -> None:
    print(text, file=sys.stderr, flush=True)  # noqa: T201 - the parent process reads this output


@dataclass
class _Fills:
    harness: Harness[Roles]
    roles: Roles
    disks: _Disks

    async def fill_one(self, number: int) -> float | None:
        """Fill the disk of one member, write until that member falls behind, free the space, and wait until it catches
        up."""
        harness, config, pids = self.harness, self.roles.config, self._pids()
        connection, slot = Connection(self.roles.access()), config.member[-1].slot
        async with connected(config, operator_identity(config)) as operator:

            async def write_until(what: str, is_reached: Callable[[int], bool]) -> float:
                since = trio.current_time()
                with trio.move_on_after(BEHIND_S_MAX) as waited:
                    while (lag := (await operator.leader()).lacking.get(slot)) is None or not is_reached(lag):
                        await self._expect(connection, "PUT", {200, 201}, RESUMED_S_MAX)
                if waited.cancelled_caught:
                    self.harness.violation(f"the member in slot {slot} did not {what} within {BEHIND_S_MAX} s")
                return trio.current_time() - since

            try:
                await self._expect(connection, "PUT", {200, 201}, RESUMED_S_MAX)
                if number % 2 == 0:
                    # If the leader transfer fails, this round fills a follower's disk.
                    with suppress(Unavailable, OutcomeUnknown):
                        await operator.move(slot)
                began = trio.current_time()
                self.disks.fill()
                behind = await write_until("fall behind", lambda lag: lag > 4 * LAG_MAX)
                self.disks.empty()
                resumed = await write_until("catch up", lambda lag: lag <= LAG_MAX)
            finally:
                connection.close_nowait()
        harness.run.sample("resumed_s", resumed)
        await self._check_running(pids)
        harness.say(
            f"{number + 1}: the member fell behind {behind:.2f} s after its disk was filled, "
            f"and caught up {resumed:.2f} s after the space was freed"
        )
        return began

    async def fill_all(self, number: int) -> float | None:
        """Fill the disks of all members, check which requests are refused, free the space, and check that writes
        resume."""
        harness = self.harness
        pids = self._pids()
        connection = Connection(self.roles.access())
        try:
            await self._expect(connection, "PUT", {200, 201}, RESUMED_S_MAX)
            began = trio.current_time()
            self.disks.fill()
            refused = await self._expect(connection, "PUT", {507}, REFUSED_S_MAX)
            await self._expect(connection, "GET", {200}, REFUSED_S_MAX)
            await trio.sleep(FULL_S_MIN)
            read = await self._expect(connection, "GET", {200}, 1.0)
            deleted = await self._expect(connection, "DELETE", {204}, REFUSED_S_MAX)
            deletes = await self._delete_until_refused()
            await self._expect(connection, "GET", {404}, REFUSED_S_MAX)
            self.disks.empty()
            resumed = await self._expect(connection, "PUT", {200, 201}, RESUMED_S_MAX)
        finally:
            connection.close_nowait()
        harness.run.sample("refused_s", refused)
        harness.run.sample("resumed_s", resumed)
        harness.run.sample("deletes_taken", deletes)
        await self._check_running(pids)
        harness.say(
            f"{number + 1}: with full disks, a write was refused after {refused:.2f} s, a read took {read:.2f} s, a "
            f"delete took {deleted:.2f} s, and {deletes} more deletes succeeded; "
            f"writes resumed {resumed:.2f} s after the space was freed"
        )
        return began

    async def _check_running(self, pids: dict[str, int]) -> None:
        ended = [name for name, process in self.roles.processes.items() if process.poll() is not None]
        if ended or pids != self._pids():
            self.harness.violation(f"these processes exited while the disk was full: {ended}")
        await self.harness.members.wait_up()

    def _pids(self) -> dict[str, int]:
        return {name: process.pid for name, process in self.roles.processes.items()}

    async def _delete_until_refused(self) -> int:
        """Send deletes with very long keys until a delete is refused for lack of space. Return how many deletes
        succeeded."""
        succeeded, last = 0, ""
        with trio.move_on_after(DELETES_S_MAX) as waited:
            async with trio.open_nursery() as nursery:

                async def delete(client: int) -> None:
                    nonlocal succeeded, last
                    connection = Connection(self.roles.access())
                    path = object_path(Name("default", f"full/{client:0>900}"))
                    try:
                        while last != "507":
                            try:
                                response = await connection.request("DELETE", path)
                            except ConnectionFailed as error:
                                last = str(error)
                                continue
                            last = str(response.status)
                            succeeded += response.status == 204
                    finally:
                        connection.close_nowait()
                    nursery.cancel_scope.cancel()

                for client in range(DELETE_CLIENTS):
                    nursery.start_soon(delete, client)
        if waited.cancelled_caught:
            self.harness.violation(
                f"deletes were not refused within {DELETES_S_MAX} s: {succeeded} succeeded; last response: {last}"
            )
        return succeeded

    async def _expect(self, connection: Connection, method: str, statuses: set[int], longest_s: float) -> float:
        """Repeat a request until it returns one of `statuses`, and return the elapsed seconds. Records a violation on
        timeout."""
        began = trio.current_time()
        last = ""
        body = b"x" * 4000 if method == "PUT" else b""
        while trio.current_time() - began < longest_s:
            try:
                response = await connection.request(method, _PROBE, body=body)
            except ConnectionFailed as error:
                last = str(error)
                continue
            last = f"{response.status} {response.body[:200]!r}"
            if response.status in statuses:
                return trio.current_time() - began
            if response.status == 507 and len(self.disks.places) == 1:
                break
            await trio.sleep(0.05)
        self.harness.violation(
            f"{method} did not return a status in {sorted(statuses)} within {longest_s} s; last response: {last}"
        )
        return longest_s


def main() -> None:
    """Run the test in the subprocess that `run` starts in a new mount namespace, and write the result to a file.

    No result is written after SIGTERM.
    """
    structlog.configure(wrapper_class=structlog.make_filtering_bound_logger(logging.ERROR))
    folder, target, extent_json, seed, clients, file_system, report = sys.argv[1:]
    extent = msgspec.json.decode(extent_json, type=Extent)
    try:
        roles, disks = _create(Path(folder), target, file_system)
    except subprocess.CalledProcessError as error:
        _say(str(error))
        sys.exit(NOT_MOUNTED)
    try:
        with unwrap_interrupt():
            run = trio.run(
                unless_terminated, partial(_run_mounted, roles, disks, target, extent, int(seed), int(clients))
            )
    except (Terminated, KeyboardInterrupt):
        sys.exit(1)
    Path(report).write_bytes(msgspec.json.encode(run))


if __name__ == "__main__":
    main()
