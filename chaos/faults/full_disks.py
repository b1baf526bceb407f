"""Full disks, of one member or of all, on real processes under load.

Each of these members has its folder on a small file system of its own (tmpfs, or btrfs in a file). It is mounted only
for this process and its children: `run` starts `python -P -m chaos.faults.full_disks` in its own mount namespace.

A file takes all space, to the last byte. If only one member is full, which leads in every other round, no write may be
refused, also after it has fallen behind. If all are full, growing writes must be refused with the reason, while reads
and deletes work; when deletes have used up the preallocated space they must be refused too, while reads work.

No member exits, and when the file is deleted all continue without a restart. At the end the members' data is copied
into their folders, so that it can be inspected.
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
"""Exit code of the process in its own mount namespace if it cannot mount."""

DISK_BYTES = {"tmpfs": 160 * MIB, "btrfs": 320 * MIB}
"""btrfs reserves a part for its own metadata."""

FREE_BYTES_MIN = 48 * MIB

REFUSED_S_MAX = 15.0  # from the last free byte until a write is refused
RESUMED_S_MAX = 30.0  # from free space until a write is accepted
DELETES_S_MAX = 45.0  # until deletes are refused too
BEHIND_S_MAX = 120.0  # until a full member has fallen behind, and until it has caught up
DELETE_CLIENTS = 8
FULL_S_MIN = 3.0
TERMINATION_S_MAX = 60.0  # how long the process has to stop its cluster

_PROBE = object_path(Name("default", "full/probe"))

_LIMITS = {
    "journal_segment_bytes": MIB,  # as much is preallocated, and the deletes have to use it up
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
    """Fill disks of a new cluster in `folder` again and again, in a process with its own mount namespace.

    Raises subprocess.CalledProcessError.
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
    """Let the process stop its cluster, if it still runs."""
    with trio.CancelScope(shield=True):
        if process.poll() is None:
            process.terminate()
            with trio.move_on_after(TERMINATION_S_MAX):
                await process.wait()
            process.kill()
        await process.wait()


@dataclass
class _Disks:
    """The small file systems of some members."""

    places: list[Path]
    file_system: str

    def mount(self) -> None:
        for place in self.places:
            _copy(place, _beside(place, "aside"))
            self._mount_at(place)
            write_in_place(place)  # as for a new member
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
        except OSError:  # less is free than reported, or another process took some of it
            size //= 2


def _create(folder: Path, target: str, file_system: str) -> tuple[Roles, _Disks]:
    """Create the cluster, with the folders of some members on small file systems."""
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
    print(text, file=sys.stderr, flush=True)  # noqa: T201 - `run` reads it


@dataclass
class _Fills:
    harness: Harness[Roles]
    roles: Roles
    disks: _Disks

    async def fill_one(self, number: int) -> float | None:
        """Fill the disk of one member, write until that member is behind, and free the space again."""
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
                    with suppress(Unavailable, OutcomeUnknown):  # then the round fills a follower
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
        harness.say(f"{number + 1}: disk full: behind after {behind:.2f} s; freed: caught up after {resumed:.2f} s")
        return began

    async def fill_all(self, number: int) -> float | None:
        """Fill the disks, and free the space again."""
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
            f"{number + 1}: disk full: write refused after {refused:.2f} s, read in {read:.2f} s, deleted in "
            f"{deleted:.2f} s, {deletes} more deletes until refusal; disk freed: written after {resumed:.2f} s"
        )
        return began

    async def _check_running(self, pids: dict[str, int]) -> None:
        ended = [name for name, process in self.roles.processes.items() if process.poll() is not None]
        if ended or pids != self._pids():
            self.harness.violation(f"{ended} ended when the disk was full")
        await self.harness.members.wait_up()

    def _pids(self) -> dict[str, int]:
        return {name: process.pid for name, process in self.roles.processes.items()}

    async def _delete_until_refused(self) -> int:
        """Delete, with the longest names, until a delete is refused for lack of space. Returns how many succeeded."""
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
        """Repeat a request until its status is one of these. Returns the seconds; a timeout is a violation."""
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
        self.harness.violation(f"{method} did not get {sorted(statuses)} within {longest_s} s, but {last}")
        return longest_s


def main() -> None:
    """Run from the command line, in its own mount namespace. No report is written after SIGTERM."""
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
