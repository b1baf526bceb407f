"""The supervisor: its messages, and, with small programs instead of the roles, restarts and shutdown."""

import os
import signal
import subprocess
from collections.abc import Iterator
from pathlib import Path

import msgspec
import pytest
import trio

from cluster.config import FILE_NAME, dump
from cluster.errors import Refused
from cluster.limits import Timings
from cluster.local.endpoints import ENDPOINTS_FILE
from cluster.local.supervisor import (
    PID_FILE,
    RUN_NAME,
    ExitStatus,
    Supervisor,
    describe_process_exit,
    hold_supervisor_lock,
    request_node_removal,
    request_node_start,
    request_node_stop,
    role_command,
)
from cluster.process import read_pid, write_pid
from tests.cluster.local.supervised import PORTS, SLEEP, Messages, config, shell, supervisor
from tests.polling import until


@pytest.mark.parametrize(
    ("end", "text"),
    [
        (0, "exited with code 0 (DONE)"),
        (70, "exited with code 70 (INTERNAL)"),
        (78, "exited with code 78 (CONFIG)"),
        (1, "exited with code 1 (unknown)"),
        (-9, "was killed by SIGKILL"),
        (-35, "was killed by signal 35"),
        (OSError(11, "Try again"), "could not be started ([Errno 11] Try again)"),
    ],
)
def test_each_end_of_a_process_has_a_description(end: ExitStatus, text: str) -> None:
    assert describe_process_exit(end) == text


def test_one_supervisor_at_a_time_has_the_folder(tmp_path: Path) -> None:
    run = tmp_path / "run"
    (tmp_path / ENDPOINTS_FILE).write_text("of one that was killed")
    with hold_supervisor_lock(run):
        assert not (tmp_path / ENDPOINTS_FILE).exists()
        assert read_pid(run / PID_FILE) == os.getpid()
        (tmp_path / ENDPOINTS_FILE).write_text("ours")
        with pytest.raises(Refused, match=f"process {os.getpid()}") as raised, hold_supervisor_lock(run):
            pass
        assert raised.value.code == "AlreadyRunning"
        assert (tmp_path / ENDPOINTS_FILE).exists()
        assert read_pid(run / PID_FILE) == os.getpid()
    assert not (run / PID_FILE).exists()
    assert run.stat().st_mode & 0o777 == 0o700
    with hold_supervisor_lock(run):
        pass


def test_a_start_request_does_not_kill_a_supervisor_that_has_no_children_yet(tmp_path: Path) -> None:
    run = tmp_path / "run"
    before = signal.getsignal(signal.SIGUSR1)
    with hold_supervisor_lock(run):
        assert signal.getsignal(signal.SIGUSR1) is signal.SIG_IGN
        assert request_node_start(run, "meta-1")
    assert signal.getsignal(signal.SIGUSR1) is before


@pytest.mark.probe
async def test_a_start_request_before_the_start_of_all_roles_is_dropped(tmp_path: Path) -> None:
    made = supervisor(tmp_path, Messages())
    run = tmp_path / "run"
    with hold_supervisor_lock(run):
        request_node_start(run, "chunk-1")
        assert list(run.glob("*.start"))
        async with made.running():
            assert not list(run.glob("*.start"))


def test_api_gets_its_ports_and_no_secret_as_arguments(tmp_path: Path) -> None:
    made = Supervisor(config(tmp_path, insecure_listen=True), say=print, ports=PORTS)
    assert made.children[2].command == role_command(
        "api",
        tmp_path / FILE_NAME,
        "api-1",
        "--object-listen",
        "127.0.0.1:9000",
        "--operator-listen",
        "0.0.0.0:9001",
        "--insecure-listen",
    )
    assert made.endpoints.object == "http://127.0.0.1:9000"
    assert made.endpoints.operator == "http://127.0.0.1:9001"  # a wildcard cannot be dialled
    assert Supervisor(config(tmp_path, tls_cert="c"), say=print, ports=PORTS).endpoints.object.startswith("https:")


def test_a_steward_gets_no_arguments_of_its_own(tmp_path: Path) -> None:
    made = Supervisor(config(tmp_path), say=print, ports=PORTS)
    assert made.children[3].command == role_command("api.steward", tmp_path / FILE_NAME, "steward-1")


@pytest.mark.probe
async def test_a_killed_process_is_restarted_with_backoff(tmp_path: Path) -> None:
    messages = Messages()
    made = supervisor(tmp_path, messages, meta=shell("kill -9 $$"))
    async with made.running():
        assert [await messages.next() for _ in range(3)] == [
            "meta-1 was killed by SIGKILL; restarting it in 0.0 s",
            "meta-1 was killed by SIGKILL; restarting it in 0.0 s",
            "meta-1 was killed by SIGKILL; restarting it in 0.0 s",
        ]
        assert made.children[0].restarts >= 2
        assert made.stopped_node_names == frozenset()


@pytest.mark.probe
async def test_backoff_doubles_until_a_process_was_ready(tmp_path: Path) -> None:
    messages = Messages()
    lives = shell("echo life >> lives; test $(wc -l < lives) != 3 || echo 1 > /dev/fd/$TRILITH_READY_FD; kill -9 $$")
    timings = Timings(restart_backoff_min_s=0.1, restart_backoff_max_s=10.0)
    made = Supervisor(config(tmp_path, timings), say=messages, ports=PORTS)
    for child in made.children:
        child.command = lives if child.name == "meta-1" else SLEEP
    async with made.running():
        texts = [await messages.next() for _ in range(4)]
    assert [text.partition("restarting it in ")[2] for text in texts] == ["0.1 s", "0.2 s", "0.1 s", "0.2 s"]


@pytest.mark.probe
async def test_the_end_of_a_retired_node_is_not_reported_as_a_wrong_configuration(tmp_path):
    script = """echo '{"event":"retired","reason":"it has moved"}' >&2; exit 78"""
    async with supervisor(tmp_path, messages := Messages(), chunk=shell(script)).running():
        assert (await messages.next()).startswith("chunk-1 has stopped on this host: it has moved; see ")


@pytest.mark.probe
@pytest.mark.parametrize("code", [74, 78])
async def test_some_exit_codes_are_reported_and_not_followed_by_a_restart(tmp_path: Path, code: int) -> None:
    messages = Messages()
    script = f"""echo '{{"event":"refused","reason":"the disk is gone"}}' >&2; exit {code}"""
    made = supervisor(tmp_path, messages, chunk=shell(script))
    async with made.running():
        text = await messages.next()
        assert text.startswith(f"chunk-1 exited with code {code}")
        assert "is not restarted: the disk is gone; see " in text
        assert made.stopped_node_names == {"chunk-1"}
        assert made.children[1].given_up == code
    assert made.children[1].restarts == 0


@pytest.mark.probe
@pytest.mark.parametrize("folder", ["run", "elsewhere"])
async def test_a_process_that_stays_down_is_started_on_request(tmp_path: Path, folder: str) -> None:
    messages = Messages()
    script = "echo life >> lives; test $(wc -l < lives) != 1 || exit 78; echo up > second; exec sleep 600"
    made = supervisor(tmp_path, messages, folder, chunk=shell(script))
    run = tmp_path / RUN_NAME  # independent of the folder of the roles' files
    assert not request_node_start(run, "chunk-1")  # no supervisor runs
    with hold_supervisor_lock(run):
        async with made.running():
            assert "is not restarted" in await messages.next()
            assert request_node_start(run, "chunk-1")
            await until(lambda: (tmp_path / "second").exists() and not made.stopped_node_names)
            assert not list(run.glob("*.start"))


@pytest.mark.probe
async def test_a_start_request_is_fulfilled_once_the_process_is_ready(tmp_path: Path) -> None:
    os.mkfifo(tmp_path / "serve")
    os.mkfifo(tmp_path / "end")
    script = "echo life >> lives; read x < serve; echo 1 > /dev/fd/$TRILITH_READY_FD; read x < end; exit 78"
    messages = Messages()
    made = supervisor(tmp_path, messages, chunk=shell(script))
    child, run = made.children[1], tmp_path / "run"
    with hold_supervisor_lock(run):
        async with made.running():
            with trio.fail_after(60):
                await until(lambda: child.process is not None)
                request_node_start(run, "chunk-1")
                await child.start_requested.wait()
            await trio.to_thread.run_sync((tmp_path / "serve").write_text, "x\n")
            await until(lambda: child.was_ready)
            await trio.to_thread.run_sync((tmp_path / "end").write_text, "x\n")
            assert "exited with code 78 (CONFIG) and is not restarted" in await messages.next()
            assert not child.start_requested.is_set()
            assert made.stopped_node_names == {"chunk-1"}
    assert (tmp_path / "lives").read_text() == "life\n"


@pytest.mark.probe
async def test_a_failed_start_is_retried(tmp_path: Path) -> None:
    messages = Messages()
    made = supervisor(tmp_path, messages, api=["/nonexistent/program"])
    async with made.running():
        for _ in range(2):
            assert "api-1 could not be started ([Errno 2]" in await messages.next()


@pytest.mark.probe
async def test_all_end_in_order_and_leave_no_pid_file(tmp_path: Path) -> None:
    started = tmp_path / "started"
    os.mkfifo(started)
    commands = {
        name: shell(f"trap 'echo {name} >> ended; kill $!; exit 0' TERM; sleep 600 & echo up > started; wait")
        for name in ("api", "steward", "meta", "chunk")
    }
    messages = Messages()
    made = supervisor(tmp_path, messages, **commands)
    async with made.running():
        await trio.to_thread.run_sync(read_lines, started, 4)
        assert sorted(path.name for path in (tmp_path / "run").glob("*.pid")) == [
            "api-1.pid",
            "chunk-1.pid",
            "meta-1.pid",
            "steward-1.pid",
        ]
    ended = (tmp_path / "ended").read_text().split()
    assert (sorted(ended[:2]), ended[2:]) == (["api", "steward"], ["meta", "chunk"])
    assert list((tmp_path / "run").glob("*.pid")) == []
    assert messages.rest() == []


def read_lines(pipe: Path, count: int) -> None:
    """Wait for lines from a named pipe, which may have several writers."""
    with open(os.open(pipe, os.O_RDWR), "rb", buffering=0) as lines:
        for _ in range(count):
            lines.readline()


@pytest.mark.probe
async def test_a_process_that_ignores_sigterm_is_killed(tmp_path: Path) -> None:
    started = tmp_path / "started"
    os.mkfifo(started)
    messages = Messages()
    deaf = shell("trap '' TERM; echo up > started; exec sleep 600")
    made = Supervisor(config(tmp_path, Timings(shutdown_s=0.05)), say=messages, ports=PORTS)
    for child in made.children:
        child.command = deaf if child.name == "meta-1" else SLEEP
    async with made.running():
        await trio.to_thread.run_sync(read_lines, started, 1)
    assert made.children[0].process is not None
    assert made.children[0].process.returncode == -signal.SIGKILL
    assert any(text.startswith("meta-1 did not stop within") for text in messages.rest())


@pytest.fixture
def earlier(tmp_path: Path) -> Iterator[subprocess.Popen[bytes]]:
    """The running member of a supervisor that was killed, with its pid file."""
    with subprocess.Popen(SLEEP) as process:
        (tmp_path / "run").mkdir()
        write_pid(tmp_path / "run" / "meta-1.pid", process.pid)
        try:
            yield process
        finally:
            process.kill()


@pytest.mark.probe
async def test_process_of_an_earlier_supervisor_is_ended_first(
    tmp_path: Path, earlier: subprocess.Popen[bytes]
) -> None:
    messages = Messages()
    started = tmp_path / "started"
    os.mkfifo(started)
    made = supervisor(tmp_path, messages, meta=shell("echo up > started; exec sleep 600"))
    async with made.running():
        assert "meta-1 of an earlier supervisor is still running" in await messages.next()
        await trio.to_thread.run_sync(read_lines, started, 1)
        assert earlier.poll() == -signal.SIGTERM


@pytest.mark.probe
async def test_closed_terminal_and_full_disk_do_not_end_the_supervisor(tmp_path: Path) -> None:
    messages = Messages()

    def hung_up(text: str) -> None:
        messages(text)
        raise OSError(5, "Input/output error")

    (tmp_path / "run").mkdir()
    (tmp_path / "run" / "api-1.pid.tmp").mkdir()  # so its pid file cannot be written
    made = Supervisor(config(tmp_path), say=hung_up, ports=PORTS)
    for child in made.children:
        child.command = SLEEP
    made.children[0].command = shell("exit 70")
    async with made.running():
        texts = [await messages.next() for _ in range(4)]
        assert any("the pid file of api-1" in text for text in texts)
        assert sum("meta-1 exited with code 70" in text for text in texts) >= 2
        process = made.children[2].process
        assert process is not None
        assert process.poll() is None


@pytest.mark.probe
async def test_a_node_is_added_and_ended_on_request(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Supervisor, "_command_line", lambda *_: SLEEP)
    messages = Messages()
    made, run = supervisor(tmp_path, messages), tmp_path / "run"
    known = config(tmp_path)
    added = msgspec.structs.replace(known.chunkd[0], name="chunk-2")
    (tmp_path / FILE_NAME).write_text(dump(msgspec.structs.replace(known, chunkd=(*known.chunkd, added))))
    with hold_supervisor_lock(run), trio.fail_after(60):
        async with made.running():
            request_node_start(run, "chunk-9")
            assert "chunk-9 is not started: no node is called" in await messages.next()
            request_node_start(run, "chunk-2")
            await until(lambda: read_pid(run / "chunk-2.pid") is not None)
            for name in ("api-1", "chunk-9", "chunk-2"):
                request_node_removal(run, name)
            assert await messages.next() == "chunk-2 was stopped and removed, as requested"
            assert read_pid(run / "chunk-2.pid") is None
            assert [child.name for child in made.children] == ["meta-1", "chunk-1", "api-1", "steward-1"]
            request_node_removal(run, "meta-1")
            assert await messages.next() == "meta-1 was stopped and removed, as requested"
            assert [child.name for child in made.children] == ["chunk-1", "api-1", "steward-1"]


@pytest.mark.probe
async def test_a_node_stays_stopped_on_request_until_it_is_started(tmp_path: Path) -> None:
    messages, run = Messages(), tmp_path / "run"
    made = supervisor(tmp_path, messages, meta=shell("echo 1 > /dev/fd/$TRILITH_READY_FD; exec sleep 600"))
    assert not request_node_stop(run, "meta-1")  # no supervisor runs
    run.mkdir()
    (run / "meta-1.stopped").touch()  # of an earlier supervisor
    with hold_supervisor_lock(run), trio.fail_after(60):
        async with made.running():
            for _ in range(2):
                await until((run / "meta-1.ready").exists)
                assert not (run / "meta-1.stopped").exists()
                assert request_node_stop(run, "meta-1")
                assert await messages.next() == "meta-1 is stopped, as requested"
                assert (run / "meta-1.stopped").exists()
                assert not (run / "meta-1.ready").exists()
                assert read_pid(run / "meta-1.pid") is None
                assert made.stopped_node_names == {"meta-1"}
                request_node_start(run, "meta-1")
            await until((run / "meta-1.ready").exists)
            request_node_stop(run, "meta-1")  # ends with the others, although it waits
    assert [child.restarts for child in made.children] == [0, 0, 0, 0]


@pytest.mark.probe
async def test_a_node_that_is_ending_can_be_ended_and_started_again(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    os.mkfifo(tmp_path / "started")
    os.mkfifo(tmp_path / "end")
    slow = shell("trap 'read x < end; exit 0' TERM; echo up > started; while :; do sleep 0.01; done")
    monkeypatch.setattr(Supervisor, "_command_line", lambda *_: SLEEP)
    messages = Messages()
    made, run = supervisor(tmp_path, messages, chunk=slow), tmp_path / "run"
    child = made.children[1]
    (tmp_path / FILE_NAME).write_text(dump(config(tmp_path)))
    with hold_supervisor_lock(run), trio.fail_after(60):
        async with made.running():
            await trio.to_thread.run_sync(read_lines, tmp_path / "started", 1)
            for ask in (
                request_node_removal,
                request_node_removal,
                request_node_start,
                request_node_removal,
                request_node_start,
            ):
                ask(run, "chunk-1")
                await until(lambda: not [*run.glob("*.start"), *run.glob("*.end")])
            assert child in made.children
            await trio.to_thread.run_sync((tmp_path / "end").write_text, "x\n")
            assert await messages.next() == "chunk-1 was stopped and removed, as requested"
            await until(lambda: read_pid(run / "chunk-1.pid") is not None)
            assert [other.name for other in made.children] == ["meta-1", "api-1", "steward-1", "chunk-1"]
    assert messages.rest() == []


@pytest.mark.probe
async def test_no_request_ends_the_supervisor(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    messages = Messages()
    made, run = supervisor(tmp_path, messages), tmp_path / "run"
    for folder in ("a.end", "b.start", "chunk-1.pid"):
        (run / folder).mkdir(parents=True)
    file = tmp_path / FILE_NAME
    with hold_supervisor_lock(run), trio.fail_after(60):
        async with made.running():
            reported = {await messages.next() for _ in range(4)}
            assert {text.partition(":")[0] for text in reported} == {
                "cannot process a request to start or stop a node",
                "cannot stop an earlier process of chunk-1",
                "cannot write the pid file of chunk-1",
            }
            for text in ('format = 1\n[[chunkd]]\nname = "chu', "format = 1\nchunkd = 3"):
                file.write_text(text)
                request_node_start(run, "chunk-2")
                while "chunk-2 is not started" not in await messages.next():
                    pass
            file.unlink()
            file.mkdir()
            request_node_start(run, "c\udcff")
            while "Is a directory" not in await messages.next():
                pass
            assert all(child.process is not None and child.process.poll() is None for child in made.children)


@pytest.mark.probe
async def test_the_end_of_a_process_is_noticed_without_a_free_descriptor(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def none_left(_pid: int) -> int:
        raise OSError(24, "Too many open files")

    monkeypatch.setattr("cluster.local.exits.open_pidfd", none_left)
    messages = Messages()
    async with supervisor(tmp_path, messages, chunk=shell("sleep 0.1; exit 70")).running():
        assert "chunk-1 exited with code 70" in await messages.next()
