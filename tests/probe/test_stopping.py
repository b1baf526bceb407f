"""The stop of a host ends each role in order, unless that role hangs."""

import re
import signal
import threading
import time
from http.client import HTTPConnection
from itertools import cycle, islice

import pytest
import trio

from api.core.data.late_acks import UnderReplicationReporter
from api.core.data.writer import Writer
from api.host.folders.monitor import FolderMonitor
from api.migration.minio import run_server as command
from chaos.sim.machine.programs import boot
from chaos.sim.machine.scheduler import WORLD
from chaos.sim.whole.transcript import process_label
from chunkd.transfers import Transfers
from cluster.exit_codes import RoleExit
from metaraft.mirror.writer import MirrorWriter
from metaraft.server.ready_loop import ReadyLoop
from tests.driver import Site, wait
from tests.polling import until

pytestmark = pytest.mark.simulated


def begin_stop(server):
    """Returns the roles."""
    [supervisor] = (one for one in server.processes() if process_label(one) in ("server", "up"))
    WORLD.send_signal(supervisor, signal.SIGTERM)
    return [one for one in server.processes() if "--node" in one.name]


def freeze(server):
    """Freeze all processes of a server for longer than `shutdown_s`."""
    for one in (paused := server.processes()):
        WORLD.send_signal(one, signal.SIGSTOP)
    WORLD.call_later(40, lambda: [WORLD.send_signal(one, signal.SIGCONT) for one in paused])
    WORLD.sleep(0.01)


def exit_codes(roles):
    return {process_label(one): code for one in roles if (code := WORLD.join(one, 60)) != RoleExit.DONE}


def pause_in_stop(server, process, owner=Writer, method="finish"):
    """Freeze a server when a process calls a method of its stop. Returns an event: that call was not cancelled."""
    usual, returned = getattr(owner, method), threading.Event()

    async def after_a_pause(*given, **named):
        if WORLD.process is not process or (method == "catch_up" and not named.get("seal")):
            return await usual(*given, **named)
        setattr(owner, method, usual)
        await trio.sleep(0.01)
        freeze(server)
        await trio.sleep(0.1)
        await usual(*given, **named)
        return returned.set()

    setattr(owner, method, after_a_pause)
    return returned


@pytest.mark.parametrize("layout", [{}, {"drives": 4}, {"hosts": 3}], ids=["folder", "drives", "hosts"])
def test_a_pause_of_the_whole_host_does_not_use_up_the_time_of_its_stop(layout):
    (site := Site()).start(**layout)
    site.put("k")
    pause_in_stop(site.servers[0], site.process("api-1"))
    began = WORLD.now
    assert exit_codes(begin_stop(site.servers[0])) == {}
    assert WORLD.now > began + 30


STEPS = {
    "wait_for_transfers": ("api-1", UnderReplicationReporter),
    "wait_all_finished": ("chunk-1", Transfers),
    "wait_until_commands_answered": ("meta-1", ReadyLoop),
    "catch_up": ("meta-1", MirrorWriter),
}


@pytest.mark.parametrize("step", STEPS)
def test_a_pause_cancels_no_step_of_a_stop_and_fails_no_command(step):
    (site := Site()).start()
    site.put("k")
    time.sleep(5)
    name, owner = STEPS[step]
    returned = pause_in_stop(site.servers[0], site.process(name), owner, step)
    site.run("down")
    assert returned.is_set()


def test_a_pause_does_not_fail_the_stop_of_one_process():
    (site := Site()).start()
    returned = pause_in_stop(site.servers[0], site.process("chunk-1"), Transfers, "wait_all_finished")
    site.run("process", "stop", "chunk-1", "--force")
    assert returned.is_set()


def test_a_pause_does_not_use_up_the_time_of_an_open_request():
    (site := Site()).start()
    server, client = site.servers[0], HTTPConnection(site.servers[0].host.address, 9000)
    link = site.run("share", "files/k", "--put").split()[0]
    client.putrequest("PUT", link[link.index("/files") :], skip_host=True)
    client.putheader("Host", link.split("/")[2])
    client.putheader("Content-Length", "2")
    client.endheaders(b"1")
    time.sleep(0.5)
    roles = begin_stop(server)
    time.sleep(0.5)
    for number in (signal.SIGSTOP, signal.SIGCONT):
        for one in server.processes():
            WORLD.send_signal(one, number)
        time.sleep(12 if number == signal.SIGSTOP else 0.1)
    client.send(b"2")
    assert client.getresponse().status == 200
    assert exit_codes(roles) == {}


def test_a_pause_kills_no_extra_process_that_is_stopping():
    (site := Site()).start()
    time.thread_time, server = time.monotonic, site.servers[0]
    clients = [HTTPConnection(server.host.address, 9000) for _ in range(4)]
    for client in islice(cycle(clients), 100):
        client.request("GET", "/minio/health/live")
        client.getresponse().read()
        time.sleep(0.05)
    assert site.status()["api"]["extra_processes"] == 1
    [extra] = (one for one in server.processes() if "--extra" in one.name)
    pause_in_stop(server, extra)
    began = WORLD.now
    assert exit_codes(begin_stop(server)) == {}
    assert WORLD.now > began + 30


def test_a_stop_wins_over_a_restart_that_becomes_due_at_that_moment():
    async def ask_for_a_restart(_monitor):
        await until(is_due.is_set)
        WORLD.send_signal(WORLD.process, signal.SIGTERM)
        await trio.to_thread.run_sync(time.sleep, 0.01)

    FolderMonitor.run, is_due = ask_for_a_restart, threading.Event()
    (site := Site()).start()
    supervisor = site.process("server")
    is_due.set()
    assert WORLD.join(supervisor, 30) is not None


@pytest.mark.parametrize("names", ["SIGUSR2", "SIGUSR2-SIGTERM", "SIGTERM-SIGUSR2"])
def test_a_stop_wins_over_a_restart_that_a_client_has_asked_for(names):
    executed = []
    command.reexec_process = lambda: executed.append(True)
    (site := Site()).start()
    supervisor = site.process("server")
    for name in names.split("-"):
        WORLD.send_signal(supervisor, signal.Signals[name])
        time.sleep(0.001)
    assert WORLD.join(supervisor, 30) == 0
    assert bool(executed) == ("SIGTERM" not in names)


@pytest.mark.parametrize("others", ["off", "stopped"])
def test_a_host_that_starts_without_a_quorum_stops_in_order(others):
    (site := Site()).start(hosts=3)
    # The members that have moved.
    wait(lambda: site.servers[0].running.said.count("was stopped and removed, as requested") == 2)
    for server in site.servers:
        server.cut_power()
    for server in site.servers[: 1 if others == "off" else 3]:
        boot(server.host)
    site.launch(server := site.servers[0])
    while "api-1" not in map(process_label, server.processes()):
        time.sleep(0.01)
    time.sleep(0.1)
    assert exit_codes(begin_stop(server)) == {}


def test_an_api_process_that_hangs_in_its_stop_says_so():
    (site := Site()).start()
    site.fail_in("api-1", Writer, "finish")
    assert exit_codes(begin_stop(site.servers[0])) == {"api-1": RoleExit.INTERNAL}
    wait(lambda: "stop_timed_out" in (site.folder / "run/api-1.log").read_text())


def test_down_names_the_roles_that_did_not_stop_in_order():
    (site := Site()).start()
    site.fail_in("api-1", Writer, "finish")
    site.servers[0].signal("steward-1", signal.SIGSTOP)
    warned = site.run("down").stderr
    assert sorted(re.findall(r"warning: (\S+) did not shut down cleanly", warned)) == ["api-1", "steward-1"]
    site.launch(site.servers[0])
    site.wait_ok()
    assert not site.run("down").stderr


def test_a_pause_of_down_itself_does_not_use_up_its_wait():
    (site := Site()).start()
    pause_in_stop(server := site.servers[0], site.process("api-1"))
    assert not site.run("down").stderr
    assert not server.pids()
