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

from api.client.terminal import unwrap_interrupt
from chaos.faults.harness import Harness, RunLength, run_fault_rounds, running_harness
from chaos.harness.http_client import Connection, ConnectionFailed
from chaos.harness.processes import ClusterProcesses
from chaos.harness.termination import Terminated, run_until_signal
from chaos.load.run_log import RunResult
from cluster.errors import OutcomeUnknown, Unavailable
from cluster.identity import operator_identity
from cluster.limits import MIB
from metaraft.members.operator import connect_to_members
from metaraft.raft.membership import LAG_ENTRIES_MAX
from metaraft.storage.filesystem import disable_copy_on_write
from trilith._client.names import Name
from trilith._client.paths import object_path

TARGETS = ("one", "all")

FILE_SYSTEMS = ("tmpfs", "btrfs")

MOUNT_FAILED_EXIT_CODE = 3
"""The exit code of the subprocess if it cannot mount the test file systems."""

DISK_BYTES = {"tmpfs": 160 * MIB, "btrfs": 320 * MIB}
"""The size of each test file system. btrfs needs more, because it reserves space for its own metadata."""

FREE_BYTES_MIN = 48 * MIB

REFUSED_S_MAX = 15.0  # time limit from filling the disk until a write is refused
RESUMED_S_MAX = 30.0  # time limit from freeing the space until a write is accepted
DELETES_S_MAX = 45.0  # time limit from filling the disk until even deletes are refused
BEHIND_S_MAX = 120.0  # time limit for a member with a full disk to fall behind, and later to catch up
DELETE_CLIENTS = 8
FULL_S_MIN = 3.0
TERMINATION_S_MAX = 60.0  # time limit for the subprocess to stop its cluster after SIGTERM

_PROBE = object_path(Name("default", "full/probe"))

_LIMITS = {
    "journal_segment_bytes": MIB,  # small, because the test's deletes must use up one preallocated journal segment
    "preallocate_bytes": 16 * MIB,
    "free_bytes_min": FREE_BYTES_MIN,
    "free_percent_min": 0.0,
}


async def run(
    folder: Path,
    target: str,
    extent: RunLength,
    *,
    seed: int,
    clients: int = 16,
    file_system: str = "tmpfs",
    say: Callable[[str], None],
) -> RunResult:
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
        await _terminate_subprocess(process)
    if code != 0:
        raise subprocess.CalledProcessError(code, program)
    return msgspec.json.decode(report.read_bytes(), type=RunResult)


async def _terminate_subprocess(process: trio.Process) -> None:
    """If the subprocess is still running, send it SIGTERM so that it stops its cluster, and kill it after a timeout."""
    with trio.CancelScope(shield=True):
        if process.poll() is None:
            process.terminate()
            with trio.move_on_after(TERMINATION_S_MAX):
                await process.wait()
            process.kill()
        await process.wait()


@dataclass
class _SmallFileSystems:
    """The small test file systems that are mounted on the folders of some members."""

    mount_points: list[Path]
    file_system: str

    def mount(self) -> None:
        for mount_point in self.mount_points:
            _copy_tree(mount_point, _sibling_path(mount_point, "aside"))
            self._mount_file_system(mount_point)
            disable_copy_on_write(mount_point)  # turns off copy-on-write on btrfs, as is done for a new member
            _copy_tree(_sibling_path(mount_point, "aside"), mount_point)
            shutil.rmtree(_sibling_path(mount_point, "aside"))

    def _mount_file_system(self, mount_point: Path) -> None:
        size = DISK_BYTES[self.file_system]
        if self.file_system == "tmpfs":
            _run_command("mount", "-t", "tmpfs", "-o", f"size={size},mode=700", "none", mount_point)
            return
        image = _sibling_path(mount_point, "img")
        with image.open("wb") as file:
            file.truncate(size)
        _run_command("mkfs.btrfs", "--quiet", image)
        _run_command("mount", "-o", "loop", image, mount_point)

    def unmount(self) -> None:
        self.delete_ballast()
        for mount_point in self.mount_points:
            _copy_tree(mount_point, _sibling_path(mount_point, "aside"))
            _run_command("umount", mount_point)
            _sibling_path(mount_point, "img").unlink(missing_ok=True)
            shutil.rmtree(mount_point)
            _sibling_path(mount_point, "aside").rename(mount_point)

    def fill_with_ballast(self) -> None:
        for mount_point in self.mount_points:
            with (mount_point / "ballast").open("ab") as file:
                _allocate_all_free_space(file.fileno(), mount_point)

    def delete_ballast(self) -> None:
        for mount_point in self.mount_points:
            (mount_point / "ballast").unlink(missing_ok=True)
            _run_command("sync", "--file-system", mount_point)  # btrfs frees space at a commit, by default every 30 s


def _sibling_path(mount_point: Path, suffix: str) -> Path:
    return mount_point.with_name(f"{mount_point.name}.{suffix}")


def _copy_tree(source: Path, target: Path) -> None:
    target.mkdir(mode=0o700, exist_ok=True)
    _run_command("cp", "-a", f"{source}/.", target)


def _run_command(*command: str | Path) -> None:
    subprocess.run(command, check=True, stdout=subprocess.DEVNULL)  # noqa: S603


def _allocate_all_free_space(file: int, mount_point: Path) -> None:
    facts = os.statvfs(mount_point)
    size = facts.f_bavail * facts.f_frsize
    while size >= facts.f_frsize:
        try:
            os.posix_fallocate(file, os.fstat(file).st_size, size)
        except OSError:  # less space is free than reported, or another process used some
            size //= 2


def _create_cluster(folder: Path, target: str, file_system: str) -> tuple[ClusterProcesses, _SmallFileSystems]:
    """Create the cluster, and mount small file systems on the folders of one member or of all members."""
    roles = ClusterProcesses(folder)
    limits = msgspec.structs.replace(roles.config.limits, **_LIMITS)
    roles.configure(msgspec.structs.replace(roles.config, limits=limits))
    members = roles.config.member if target == "all" else roles.config.member[-1:]
    disks = _SmallFileSystems([roles.config.path(member.directory) for member in members], file_system)
    disks.mount()
    return roles, disks


async def _inject_faults_and_unmount(
    roles: ClusterProcesses, disks: _SmallFileSystems, target: str, extent: RunLength, seed: int, clients: int
) -> RunResult:
    try:
        async with running_harness(
            roles, "full disk", target, seed=seed, clients=clients, say=_print_progress
        ) as harness:
            fills = _FullDiskInjector(harness, roles, disks)
            return await run_fault_rounds(
                harness, extent, fills.fill_all_disks if target == "all" else fills.fill_one_disk
            )
    finally:
        disks.unmount()


def _print_progress(text: str) -> None:
    print(text, file=sys.stderr, flush=True)  # noqa: T201 - the parent process reads this output


@dataclass
class _FullDiskInjector:
    harness: Harness[ClusterProcesses]
    roles: ClusterProcesses
    disks: _SmallFileSystems

    async def fill_one_disk(self, number: int) -> float | None:
        """Fill the disk of one member, write until that member falls behind, free the space, and wait until it catches
        up."""
        harness, config, pids = self.harness, self.roles.config, self._pids()
        connection, slot = Connection(self.roles.access()), config.member[-1].slot
        async with connect_to_members(config, operator_identity(config)) as operator:

            async def write_until(what: str, is_reached: Callable[[int], bool]) -> float:
                since = trio.current_time()
                with trio.move_on_after(BEHIND_S_MAX) as waited:
                    while (lag := (await operator.wait_for_leader()).lacking.get(slot)) is None or not is_reached(lag):
                        await self._wait_for_status(connection, "PUT", {200, 201}, RESUMED_S_MAX)
                if waited.cancelled_caught:
                    self.harness.record_violation(f"the member in slot {slot} did not {what} within {BEHIND_S_MAX} s")
                return trio.current_time() - since

            try:
                await self._wait_for_status(connection, "PUT", {200, 201}, RESUMED_S_MAX)
                if number % 2 == 0:
                    # If the leadership cannot be transferred to the member whose disk will be filled, the test
                    # continues with that member as a follower.
                    with suppress(Unavailable, OutcomeUnknown):
                        await operator.transfer_leadership(slot)
                began = trio.current_time()
                self.disks.fill_with_ballast()
                behind = await write_until("fall behind", lambda lag: lag > 4 * LAG_ENTRIES_MAX)
                self.disks.delete_ballast()
                resumed = await write_until("catch up", lambda lag: lag <= LAG_ENTRIES_MAX)
            finally:
                connection.close_nowait()
        harness.run.add_sample("resumed_s", resumed)
        await self._check_no_process_exited(pids)
        harness.say(
            f"{number + 1}: the member fell behind {behind:.2f} s after its disk was filled, "
            f"and caught up {resumed:.2f} s after the space was freed"
        )
        return began

    async def fill_all_disks(self, number: int) -> float | None:
        """Fill the disks of all members, check which requests are refused, free the space, and check that writes
        resume."""
        harness = self.harness
        pids = self._pids()
        connection = Connection(self.roles.access())
        try:
            await self._wait_for_status(connection, "PUT", {200, 201}, RESUMED_S_MAX)
            began = trio.current_time()
            self.disks.fill_with_ballast()
            refused = await self._wait_for_status(connection, "PUT", {507}, REFUSED_S_MAX)
            await self._wait_for_status(connection, "GET", {200}, REFUSED_S_MAX)
            await trio.sleep(FULL_S_MIN)
            read = await self._wait_for_status(connection, "GET", {200}, 1.0)
            deleted = await self._wait_for_status(connection, "DELETE", {204}, REFUSED_S_MAX)
            deletes = await self._delete_until_refused()
            await self._wait_for_status(connection, "GET", {404}, REFUSED_S_MAX)
            self.disks.delete_ballast()
            resumed = await self._wait_for_status(connection, "PUT", {200, 201}, RESUMED_S_MAX)
        finally:
            connection.close_nowait()
        harness.run.add_sample("refused_s", refused)
        harness.run.add_sample("resumed_s", resumed)
        harness.run.add_sample("deletes_taken", deletes)
        await self._check_no_process_exited(pids)
        harness.say(
            f"{number + 1}: with full disks, a write was refused after {refused:.2f} s, a read took {read:.2f} s, a "
            f"delete took {deleted:.2f} s, and {deletes} more deletes succeeded; "
            f"writes resumed {resumed:.2f} s after the space was freed"
        )
        return began

    async def _check_no_process_exited(self, pids: dict[str, int]) -> None:
        ended = [name for name, process in self.roles.processes.items() if process.poll() is not None]
        if ended or pids != self._pids():
            self.harness.record_violation(f"these processes exited while the disk was full: {ended}")
        await self.harness.members.wait_until_all_follow_leader()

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
            self.harness.record_violation(
                f"deletes were not refused within {DELETES_S_MAX} s: {succeeded} succeeded; last response: {last}"
            )
        return succeeded

    async def _wait_for_status(
        self, connection: Connection, method: str, statuses: set[int], longest_s: float
    ) -> float:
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
            if response.status == 507 and len(self.disks.mount_points) == 1:
                break
            await trio.sleep(0.05)
        self.harness.record_violation(
            f"{method} did not return a status in {sorted(statuses)} within {longest_s} s; last response: {last}"
        )
        return longest_s


def main() -> None:
    """Run the test in the subprocess that `run` starts in a new mount namespace, and write the result to a file.

    No result is written after SIGTERM.
    """
    structlog.configure(wrapper_class=structlog.make_filtering_bound_logger(logging.ERROR))
    folder, target, extent_json, seed, clients, file_system, report = sys.argv[1:]
    extent = msgspec.json.decode(extent_json, type=RunLength)
    try:
        roles, disks = _create_cluster(Path(folder), target, file_system)
    except subprocess.CalledProcessError as error:
        _print_progress(str(error))
        sys.exit(MOUNT_FAILED_EXIT_CODE)
    try:
        with unwrap_interrupt():
            run = trio.run(
                run_until_signal,
                partial(_inject_faults_and_unmount, roles, disks, target, extent, int(seed), int(clients)),
            )
    except Terminated, KeyboardInterrupt:
        sys.exit(1)
    Path(report).write_bytes(msgspec.json.encode(run))


if __name__ == "__main__":
    main()
