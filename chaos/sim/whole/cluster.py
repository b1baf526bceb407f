"""The simulated hosts of one run. Each host runs the server command that a user would type, and runs it again whenever
it exits."""

import subprocess
import sys
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from random import Random
from typing import Any, NoReturn

import msgspec
import trio
from msgspec.structs import replace as changed

from api.host.first_start import ROOT_VARIABLES
from chaos.combined.site import TIMINGS
from chaos.harness.http_client import Connection, ConnectionFailed
from chaos.load.load import PART_BYTES
from chaos.sim.machine import programs
from chaos.sim.machine.drives import Drive
from chaos.sim.machine.files import mount
from chaos.sim.machine.network import NETWORK
from chaos.sim.machine.programs import SimulatedPopen, call_in_process
from chaos.sim.machine.scheduler import WORLD, Host, Process, do_nothing, replace_attributes
from chaos.sim.simulate_whole import FOUR_DRIVES, ONE_FOLDER, THREE_HOSTS
from chaos.sim.whole.transcript import Transcript, process_label
from chunkd import upkeep
from chunkd.store import packs
from cluster.config import FILE_NAME, ClockConfig, Config, dump, load
from cluster.disk import write_file
from cluster.errors import OutcomeUnknown
from cluster.exit_codes import RoleExit
from cluster.identity import operator_identity
from cluster.limits import KIB, MIB, Timings
from cluster.local import create
from cluster.log import log_only_errors
from cluster.master_key import MasterKey
from cluster.tasks import open_unwrapping_nursery
from cluster.work_folder import work_folder_if_running
from metaraft.protocol.client import MetaClient
from trilith._client.settings import ConnectionSettings

RESTART_S = 1.0

DRIVE_SIZES_GIB = (20, 100, 100, 150, 400, 4000)
"""The sizes from which a seed picks unequal drives. The server may leave some of them out, or keep a single copy."""

SIMILAR_SIZES_GIB = (100, 100, 110, 130, 300)
"""Sizes with which a new server stores at least two copies, and gives objects to each drive."""

ROOT_KEY = "simulated", "simulated-secret"
_TIMINGS = {"lifecycle_day_s": TIMINGS["lifecycle_day_s"], "scrub_interval_s": 30.0, "chunk_scrub_s": 30.0}
_SLOW_RAFT = {
    "heartbeat_s": 0.3,
    "election_timeout_min_s": 1.0,
    "election_timeout_max_s": 1.5,
    "leader_fallback_s": 1.5,
}
"""Slower Raft timings, which most seeds use because heartbeats are a large part of a seed's CPU cost."""


@dataclass(eq=False)
class Server:
    """A simulated host with its drives. `run_drive` is its /run directory. `is_damaged` is set once a fault has
    destroyed some of its data."""

    host: Host
    drives: list[Drive]
    run_drive: Drive
    command: list[object] = field(default_factory=list)
    is_damaged: bool = False

    @property
    def folder(self) -> Path:
        return self.drives[0].folder

    def processes(self) -> list[Process]:
        return [one for one in WORLD.processes.values() if one.host is self.host and one.code is None]

    def start_command(self, *words: object, **options: Any) -> SimulatedPopen:
        """Start the command `trilith WORDS` on this host, without waiting for it."""
        return SimulatedPopen([sys.executable, "-m", "api.cli.main", *words], host=self.host, **options)

    def run_command(self, *words: object) -> tuple[int, bytes]:
        """Run `trilith WORDS`, and return its exit code and output."""
        program = self.start_command(*words, stdout=subprocess.PIPE, stderr=subprocess.STDOUT)
        return program.wait(), program.communicate()[0]

    def keep_server_command_running(self) -> None:
        """Run the server's command, and restart it whenever it exits.

        Like a container engine, this kills all other processes of the host when the main process exits.
        """
        names = ("MINIO_ROOT_USER", "MINIO_ROOT_PASSWORD") if self.command[0] == "server" else ROOT_VARIABLES
        while self.command:
            if self.host.is_on:
                self.start_command(*self.command, env=dict(zip(names, ROOT_KEY, strict=True))).wait()
                for left in self.processes():
                    WORLD.terminate(left)
            WORLD.sleep(RESTART_S)

    def restore_default_timings(self) -> None:
        """Restore the default `lifecycle_day_s` and `horizon_s` from the next start on. With the shortened values, a
        cluster is never idle."""
        config, real = load(file := self.folder / FILE_NAME), Timings()
        timings = changed(config.timings, horizon_s=real.horizon_s, lifecycle_day_s=real.lifecycle_day_s)
        write_file(file, dump(changed(config, timings=timings)).encode())

    def cut_power(self) -> None:
        programs.cut_power(self.host)
        self.run_drive.erase()


class Cluster:
    """The simulated cluster of one seed, which implements `WorkloadCluster`. The seed picks the speed of drives and
    links, and some settings."""

    def __init__(self, seed: int, layout: str, transcript: Transcript) -> None:
        self.seed, self.layout, self.transcript = seed, layout, transcript
        self.drives_needed = 1
        """The number of drives that the schemes need which the clients have chosen for their buckets."""
        self.has_unequal_drives = False
        self.erasures = 0
        """How often the contents of a drive have been replaced."""
        self.begin_status_check: Callable[[], Callable[[Mapping[str, Any]], object]] = lambda: do_nothing
        """Called before each request for the status. The function that it returns gets the status."""
        rng = Random(f"{seed} cluster")
        NETWORK.delay_s, NETWORK.window_bytes = rng.choice((1e-4, 5e-4, 3e-3)), rng.choice((128 * KIB, MIB))
        self._sync_s = rng.choice((3e-4, 2e-3, 1e-2))
        self._limits = {"part_bytes_min": PART_BYTES}
        if rng.random() < 0.5:  # uses a small Raft journal, so that a member that was down needs a snapshot to catch up
            self._limits |= {"journal_segment_bytes": 64 * KIB, "journal_tail_bytes": 16 * KIB}
        self._timings = _TIMINGS | (_SLOW_RAFT if rng.random() < 0.7 and layout != ONE_FOLDER else {})
        self._timings |= {"horizon_s": 4.0, "renew_s": 1.0}
        self._timings |= dict.fromkeys(("trash_s", "compacted_pack_s") if rng.random() < 0.7 else (), 0.0)
        self._timings["absent_after_s"] = rng.choice((5.0, 900.0))
        self._clock = ClockConfig()
        hosts, drives = {ONE_FOLDER: (1, 1), FOUR_DRIVES: (1, 4), THREE_HOSTS: (3, rng.choice((1, 1, 2)))}[layout]
        self.servers = [self.new_server(number, drives) for number in range(1, hosts + 1)]
        self.directory = self.servers[0].folder
        self.meta: Any = _OnServerMetadataClient(self.servers[0])

    def new_server(self, number: int, drives: int) -> Server:
        host = NETWORK.hosts[f"192.0.2.{number}"] = Host(f"host-{number}", f"192.0.2.{number}")
        return Server(host, [self.new_drive(host, name) for name in "abcd"[:drives]], self.new_drive(host, "run"))

    def new_drive(self, host: Host, name: str) -> Drive:
        folder, attic = Path(host.name, name).absolute(), Path("attic", host.name, name).absolute()
        return mount(Drive(folder, attic, host, 1e-6 if name == "run" else self._sync_s))

    def make_drives_unequal(self, drives: list[Drive], sizes_gib: Sequence[int] = DRIVE_SIZES_GIB) -> None:
        """Give the drives random sizes. Other programs use a tenth of some of them."""
        self.has_unequal_drives = True
        rng = Random(f"{self.seed} sizes of {drives[0].folder.name}")
        for drive in drives:
            drive.total_bytes = rng.choice(sizes_gib) << 30
            drive.free_bytes = int(drive.total_bytes * rng.choice((1, 1, 0.9)))
        self.transcript.record(", ".join(f"{one.folder.name} has {one.total_bytes >> 30} GiB" for one in drives))

    def erase(self, drive: Drive, contents: Path | None = None) -> None:
        """Replace the contents of a drive with the directory `contents`, or with nothing."""
        self.erasures += 1
        drive.swap_contents(contents) if contents else drive.erase()

    def use_default_timings(self, *, trusts_clock: bool) -> None:
        """Make `start` create the cluster without shortened periods, and with this `clock.trust_synchronized`."""
        self._timings, self._clock = {}, ClockConfig(trust_synchronized=trusts_clock)

    def start(self, *, drives: int | None = None, has_ssd: bool = False) -> None:
        """Start all servers. With `drives`, a single server starts with only that many of its drives. With `has_ssd`,
        its first drive is the metadata drive."""
        replace_attributes(create, dump=self._dump_config_with_seed_settings)
        # Enables frequent saving of the pack table (the index of packed chunks); by default, only large disks save it,
        # and rarely.
        if self._timings and WORLD.random.random() < 0.5:
            replace_attributes(packs, SAVE_CHANGES_MIN=5)
            replace_attributes(upkeep, MAINTENANCE_INTERVAL_S=3.0, STARTUP_GRACE_S=0.0)
        (secret := Path("tmp", "secret").absolute()).write_text(32 * "s")
        hosts = ",".join(server.host.address for server in self.servers)
        for server in self.servers:
            folders = [drive.folder for drive in server.drives]
            ssd = [f"--metadata-drive={server.folder}"] * has_ssd
            server.command = ["server", *ssd, *folders[:drives], "--console-address=:9001"]
            if len(self.servers) > 1:
                server.command = ["autojoin", server.folder, f"--hosts={hosts}", f"--secret-file={secret}"]
                server.command += ["--s3-listen=0.0.0.0", "--admin-listen=0.0.0.0", "--insecure-listen"]
                server.command += [f"--disk={folder}/disk" for folder in folders]
            WORLD.start_thread(server.keep_server_command_running)
        NETWORK.hosts[WORLD.process.host.address] = WORLD.process.host  # makes the clients' webhook reachable
        WORLD.exit_callbacks.append(self._check_process_exit)
        NETWORK.send_keepalives()

    def _dump_config_with_seed_settings(self, config: Config, key: MasterKey | None = None) -> str:
        limits, timings = changed(config.limits, **self._limits), changed(config.timings, **self._timings)
        return dump(changed(config, limits=limits, timings=timings, clock=self._clock), key)

    def _check_process_exit(self, process: Process) -> None:
        """Check an exited process: a node may fail only because of its drive, or because a fault has killed a process
        that it forked."""
        if process.code and process.host.is_on:
            self.transcript.record(f"exits with code {process.code}", process)
        is_excused = process.had_fault or any(one.is_damaged for one in self.servers if one.host is process.host)
        if "--node" in process.name and process.code in (RoleExit.INTERNAL, RoleExit.DISK) and not is_excused:
            self.transcript.finish_seed(
                f"exit: {process_label(process)} exited with code {process.code} although no fault affected it"
            )

    async def status(self, api: int = 0) -> dict[str, Any]:
        """Return the status that an API process reports. If it does not respond, the state is `silent`."""
        connection = Connection(self.access(operator=True, api=api), timeout_s=10)
        check = self.begin_status_check()
        try:
            if (response := await connection.request("GET", "/status")).status == 200:
                check(status := msgspec.json.decode(response.body, type=dict[str, Any]))
                return status
            return {"state": "silent", "reasons": [response.body.decode()]}
        except ConnectionFailed as error:
            return {"state": "silent", "reasons": [str(error)]}
        finally:
            connection.close_nowait()

    # ---- the `WorkloadCluster` interface

    def access(self, *, operator: bool = False, api: int = 0) -> ConnectionSettings:
        return ConnectionSettings(
            f"http://{self.servers[api % len(self.servers)].host.address}:{9000 + operator}", *ROOT_KEY
        )

    def accesses(self) -> list[ConnectionSettings]:
        return [self.access(api=number) for number in range(len(self.servers))]

    def disks(self) -> list[Path]:
        drives = (drive for server in self.servers for drive in server.drives)
        return sorted(file.parent for drive in drives for file in drive.folder.glob("*/format"))

    def count(self, what: str) -> None:
        self.transcript.counts[what] += 1

    def record_violation(self, text: str) -> NoReturn:
        self.transcript.finish_seed(f"client: {text}")

    async def run_command(self, *arguments: object) -> tuple[int, bytes]:
        return await trio.to_thread.run_sync(self.servers[0].run_command, *arguments, abandon_on_cancel=True)


class _OnServerMetadataClient:
    """A metadata client that makes each call from a new process on a server, because the sockets and keys exist only
    there."""

    def __init__(self, server: Server) -> None:
        self._server = server
        self.commit, self.read = partial(self._call, "commit"), partial(self._call, "read")

    async def _call(self, method: str, argument: object, *, deadline: float) -> Any:
        async def call(seconds: float) -> Any:
            log_only_errors()
            config = load(work_folder_if_running(self._server.folder) / FILE_NAME)
            async with open_unwrapping_nursery() as nursery:
                await nursery.start((meta := MetaClient(config, operator_identity(config))).run)
                result = await getattr(meta, method)(argument, deadline=trio.current_time() + seconds)
                nursery.cancel_scope.cancel()
            return result

        main = partial(trio.run, call, deadline - trio.current_time())
        try:
            return await trio.to_thread.run_sync(call_in_process, method, self._server.host, main)
        except ChildProcessError as error:
            raise OutcomeUnknown("ConnectionLost", str(error)) from error
