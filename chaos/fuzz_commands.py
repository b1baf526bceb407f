"""The fuzzing commands of `trilith chaos`. Each starts its own servers, sends them corrupt input, and monitors their
responses, logs and memory."""

import functools
import os
import shutil
import sys
import tempfile
from collections.abc import Callable
from pathlib import Path
from typing import Any

import click
import msgspec
import trio

from api.client.terminal import print_message, unwrap_interrupt
from chaos.fault_commands import choose_seed
from chaos.fuzz.frames import FrameFuzzer
from chaos.fuzz.minio_drives import DriveFuzzer
from chaos.fuzz.requests import RequestFuzzer
from chaos.fuzz.run import DEADLINE_S, Fuzzer, run
from chaos.fuzz.servers import MonitoredServers
from chaos.harness.processes import ClusterProcesses
from cluster.local.create import ClusterOptions

CONNECTIONS = 8
"""The number of concurrent connections of a fuzzer. It is enough to keep the servers busy while some requests wait for
the disk."""

FAILED_LOGIN_DELAY_S = 0.001
"""The servers' delay after a failed authentication. With the default delay, the fuzzer's connections would spend most
of their time waiting."""


@click.group("fuzz")
def fuzz() -> None:
    """Send corrupt input to servers, and monitor their responses, logs and memory.

    Each command starts its own servers. It exits with 1 if a process exits or hangs, logs a traceback, or responds with
    an unexpected 5xx, and prints the smallest input that reproduces the failure.
    """


def _add_fuzz_options[F: Callable[..., object]](command: F) -> F:
    """Decorate a fuzzing command with the options `--cases` and `--seed`."""
    for option in (
        click.option(
            "--cases",
            type=click.IntRange(min=1),
            default=100_000,
            show_default=True,
            help="Number of inputs to generate.",
        ),
        click.option(
            "--seed",
            type=int,
            help="Random seed, to reproduce the inputs of an earlier run (default: a random seed, which is printed).",
        ),
    ):
        command = option(command)
    return command


@fuzz.command("requests")
@_add_fuzz_options
def fuzz_requests(cases: int, seed: int | None) -> None:
    """Send corrupt HTTP requests for all APIs to the object port and the operator port."""
    _run_fuzzer(_make_request_fuzzer, cases, seed, with_api=True)


@fuzz.command("documents")
@_add_fuzz_options
def fuzz_documents(cases: int, seed: int | None) -> None:
    """Send S3 requests with corrupt XML bodies."""
    _run_fuzzer(functools.partial(_make_request_fuzzer, documents=True), cases, seed, with_api=True)


@fuzz.command("frames")
@_add_fuzz_options
def fuzz_frames(cases: int, seed: int | None) -> None:
    """Send corrupt RPC frames to a metadata member and to chunk daemons."""
    _run_fuzzer(lambda roles, seed: FrameFuzzer(roles.config, seed), cases, seed, with_api=False)


@fuzz.command("minio")
@click.argument("folders", nargs=-1, required=True, type=click.Path(exists=True, file_okay=False, path_type=Path))
@_add_fuzz_options
def fuzz_minio(folders: tuple[Path, ...], cases: int, seed: int | None) -> None:
    """Fuzz `trilith import minio` with corrupt MinIO files.

    FOLDERS are the drives of a small MinIO deployment. Only a temporary copy of them is modified. Set the same
    environment variables as for that MinIO.
    """
    drawn = choose_seed(seed)
    with tempfile.TemporaryDirectory(prefix="trilith-fuzz-") as name, unwrap_interrupt():
        copies = [shutil.copytree(folder, Path(name, str(number))) for number, folder in enumerate(folders)]
        fuzzer = DriveFuzzer(copies, os.environ, drawn)
        report = trio.run(functools.partial(run, fuzzer, fuzzer, cases=cases, seed=drawn, say=print_message))
    click.echo(report.format_text())
    sys.exit(1 if report.fault else 0)


def _make_request_fuzzer(roles: ClusterProcesses, seed: int, *, documents: bool = False) -> RequestFuzzer:
    return RequestFuzzer(roles.access(), roles.access(operator=True), seed, documents=documents)


def _run_fuzzer(
    make_fuzzer: Callable[[ClusterProcesses, int], Fuzzer[Any]], cases: int, seed: int | None, *, with_api: bool
) -> None:
    drawn = choose_seed(seed)
    with tempfile.TemporaryDirectory(prefix="trilith-fuzz-") as name, unwrap_interrupt():
        roles = ClusterProcesses(Path(name, "c"), ClusterOptions(members=1, chunkds=2))
        timings = msgspec.structs.replace(
            roles.config.timings, metadata_deadline_s=DEADLINE_S, failed_login_s=FAILED_LOGIN_DELAY_S
        )
        roles.configure(msgspec.structs.replace(roles.config, timings=timings))
        servers = MonitoredServers(roles, ["meta-1", "chunk-1", "chunk-2", *(["api-1"] if with_api else [])])
        try:
            servers.start()
            if with_api:
                roles.wait_cluster_ready()
            fuzzer = make_fuzzer(roles, drawn)
            start = functools.partial(
                run, fuzzer, servers, cases=cases, seed=drawn, connections=CONNECTIONS, say=print_message
            )
            report = trio.run(start)
        finally:
            roles.stop_all()
    click.echo(report.format_text())
    sys.exit(1 if report.fault else 0)
