"""Times `trilith sync` beside `mc mirror` and `rclone sync`, all against one Trilith server.

Each program uploads a folder to a bucket, finds it unchanged, downloads it, and copies it to a second bucket. Every
result is compared with the folder. Each round starts a new server, because the server deduplicates content.
"""

import hashlib
import os
import random
import subprocess
import time
from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import contextmanager, nullcontext, suppress
from dataclasses import dataclass, replace
from functools import partial
from math import inf
from pathlib import Path
from urllib.parse import urlsplit

import trio

from api.cli.objects.equal_files import UNCHANGED_S_MIN
from chaos.bench.command_line import temporary_folder
from chaos.bench.minio.stores import TRILITH, Store, running_trilith_server
from cluster.errors import Unavailable
from cluster.limits import GIB, KIB, MIB
from trilith._client import listings
from trilith._client.http import HttpClient
from trilith._client.names import Name
from trilith._client.paths import bucket_path
from trilith._client.settings import ConnectionSettings

STEPS = ("up", "unchanged", "down", "between buckets")

PROGRAMS = {
    "trilith": ((*TRILITH, "sync", "--quiet"), "s3://"),
    "mc": (("mc", "mirror", "--quiet"), "store/"),
    # Without these options, rclone transfers four files at once, and sends a request for the date of each object.
    "rclone": (("rclone", "sync", "--transfers=16", "--checkers=16", "--checksum", "--fast-list"), "store:"),
}
"""The command of each program, and what it needs before the name of a bucket."""

_FILES_PER_FOLDER = 200


@dataclass(frozen=True)
class FileSet:
    """The files that one part of the benchmark transfers, and the time that it adds to each round trip."""

    count: int
    size: int
    round_trip_s: float = 0

    def scaled(self, factor: float) -> FileSet:
        """Return a set with more or fewer files, or with a larger or smaller file if it has only one."""
        if self.count == 1:
            return replace(self, size=round(self.size * factor))
        return replace(self, count=max(2, round(self.count * factor)))


FILE_SETS = {"small": FileSet(20_000, 4 * KIB), "large": FileSet(1, GIB), "distant": FileSet(1000, 4 * KIB, 0.05)}


@dataclass(frozen=True, order=True)
class Cost:
    """The duration of one command, its CPU time and peak memory, and the CPU time of the server meanwhile."""

    seconds: float
    cpu_s: float
    server_cpu_s: float
    memory_bytes: int


def prepare_files(parent: Path, files: FileSet) -> Path:
    """Write a set of files to a folder in `parent`, unless an earlier run has written it, and return that folder."""
    folder = parent / f"{files.count}-of-{files.size}"
    if not folder.exists():
        draft, generator = folder.with_suffix(".draft"), random.Random(0)
        for number in range(files.count):
            file = draft / f"folder-{number // _FILES_PER_FOLDER:04}" / f"file-{number:06}.bin"
            file.parent.mkdir(parents=True, exist_ok=True)
            with file.open("wb") as opened:
                for start in range(0, files.size, MIB):
                    opened.write(generator.randbytes(min(MIB, files.size - start)))
        draft.rename(folder)
    return folder


def run(
    folder: Path, source: Path, files: FileSet, programs: tuple[str, ...], rounds: int
) -> dict[str, dict[str, Cost]]:
    """Return the cost of the median round, by step and program. Raises Unavailable if a program fails.

    Waits until the files are some minutes old, because `trilith sync` reads newer files again in each run.
    """
    digests = _digests(source)
    time.sleep(max(0, source.stat().st_ctime + UNCHANGED_S_MIN + 1 - time.time()))
    costs = {step: {program: list[Cost]() for program in programs} for step in STEPS}
    for program in programs * rounds:
        with temporary_folder(folder) as home:
            for step, cost in _run_round(home, source, files, program, digests).items():
                costs[step][program].append(cost)
    return {step: {name: sorted(each)[rounds // 2] for name, each in row.items()} for step, row in costs.items()}


def _run_round(home: Path, source: Path, files: FileSet, program: str, digests: dict[str, bytes]) -> dict[str, Cost]:
    command, remote = PROGRAMS[program]
    up, fetched = (str(source), f"{remote}first"), home / "fetched"
    ends = up, up, (up[1], str(fetched)), (up[1], f"{remote}second")
    with running_trilith_server(home, 1) as (store, _), HttpClient(store.access) as client:
        for bucket in ("first", "second"):
            client.call("PUT", bucket_path(bucket)).body()
        client.close()
        delayed = _delaying_relay(store.access.endpoint, files.round_trip_s)
        with delayed if files.round_trip_s else nullcontext(store.access.endpoint) as endpoint:
            environ = _environment(home, replace(store.access, endpoint=endpoint))
            costs = {
                step: _time_command([*command, *two], environ, store) for step, two in zip(STEPS, ends, strict=True)
            }
        copied = {entry.key: entry.size for entry in listings.list_objects(client, Name("second", ""))}
    if _digests(fetched) != digests or copied != dict.fromkeys(digests, files.size):
        raise Unavailable("BenchmarkFailed", f"{program} did not transfer all files correctly")
    return costs


def _digests(folder: Path) -> dict[str, bytes]:
    found = {}
    for file in filter(Path.is_file, folder.rglob("*")):
        with file.open("rb") as opened:
            found[file.relative_to(folder).as_posix()] = hashlib.file_digest(opened, "sha256").digest()
    return found


def _environment(home: Path, access: ConnectionSettings) -> dict[str, str]:
    key, secret = access.access_key, access.secret_key
    remote = {"TYPE": "s3", "PROVIDER": "Minio", "ENV_AUTH": "true", "ENDPOINT": access.endpoint}
    return {
        "PATH": os.environ["PATH"],
        "HOME": str(home),
        "AWS_ENDPOINT_URL": access.endpoint,
        "AWS_ACCESS_KEY_ID": key,
        "AWS_SECRET_ACCESS_KEY": secret,
        "MC_HOST_store": access.endpoint.replace("//", f"//{key}:{secret}@"),
        "RCLONE_CONFIG": os.devnull,
    } | {f"RCLONE_CONFIG_STORE_{name}": value for name, value in remote.items()}


def _time_command(line: list[str], environ: dict[str, str], store: Store) -> Cost:
    def server_cpu_s() -> float:
        return sum(processes.cpu_s() for processes in store.roles().values())

    os.sync()  # so that no program waits for the writes of an earlier one
    # GNU time starts the program, because the peak memory of a direct child would include that of this process.
    report = Path(environ["HOME"], "usage")
    timed = ["time", f"--output={report}", "--format=%U %S %M", *line]
    before_s, began = server_cpu_s(), time.monotonic()
    done = subprocess.run(timed, env=environ, stdout=subprocess.DEVNULL, stderr=subprocess.PIPE, check=False)  # noqa: S603
    seconds = time.monotonic() - began
    if done.returncode:
        raise Unavailable("BenchmarkFailed", f"`{' '.join(line)}` failed: {done.stderr.decode()[-1000:]}")
    user_s, system_s, memory_kib = map(float, report.read_text().split())
    return Cost(seconds, user_s + system_s, server_cpu_s() - before_s, int(memory_kib) * KIB)


@contextmanager
def _delaying_relay(endpoint: str, round_trip_s: float) -> Iterator[str]:
    """Relay connections to a port on loopback with a delay, and yield the relay's URL."""
    started = Future[tuple[int, Callable[[], None]]]()

    async def pass_on(source: trio.SocketStream, target: trio.SocketStream) -> None:
        send, receive = trio.open_memory_channel[tuple[float, bytes]](inf)

        async def deliver() -> None:
            with suppress(trio.BrokenResourceError):
                async for due, piece in receive:
                    await trio.sleep_until(due)
                    await target.send_all(piece)
                await target.send_eof()

        async with trio.open_nursery() as nursery:
            nursery.start_soon(deliver)
            with send, suppress(trio.BrokenResourceError):
                async for piece in source:
                    send.send_nowait((trio.current_time() + round_trip_s / 2, bytes(piece)))

    async def relay(client: trio.SocketStream) -> None:
        await trio.sleep(round_trip_s)  # the handshake of TCP
        server = await trio.open_tcp_stream("127.0.0.1", urlsplit(endpoint).port or 80)
        async with server, trio.open_nursery() as nursery:
            nursery.start_soon(pass_on, client, server)
            nursery.start_soon(pass_on, server, client)

    async def serve() -> None:
        async with trio.open_nursery() as nursery:
            [listener] = await nursery.start(partial(trio.serve_tcp, relay, 0, host="127.0.0.1"))
            stop = partial(trio.lowlevel.current_trio_token().run_sync_soon, nursery.cancel_scope.cancel)
            started.set_result((listener.socket.getsockname()[1], stop))

    with ThreadPoolExecutor(1) as pool:
        serving = pool.submit(trio.run, serve)
        port, stop = started.result(timeout=60)
        try:
            yield f"http://127.0.0.1:{port}"
        finally:
            stop()
        serving.result()
