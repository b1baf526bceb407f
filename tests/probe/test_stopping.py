"""The stop of a host ends each role in order, unless that role hangs."""

import signal
import threading
import time
from http.client import HTTPConnection
from itertools import cycle, islice

import pytest
import trio

from api.cli.local.folders.care import Care
from api.cli.minio_server import command
from api.data.writer import Writer
from chaos.sim.machine.programs import boot
from chaos.sim.machine.scheduler import WORLD
from chaos.sim.whole.transcript import name_of
from cluster.exit_codes import RoleExit
from tests.polling import until
from tests.remedies.site import Site, wait

pytestmark = pytest.mark.simulated


def begin_stop(server):
    """Returns the roles."""
    [supervisor] = (one for one in server.processes() if name_of(one) in ("server", "up"))
    WORLD.send_signal(supervisor, signal.SIGTERM)
    return [one for one in server.processes() if "--node" in one.name]


def exit_codes(roles):
    return {name_of(one): code for one in roles if (code := WORLD.join(one, 60)) != RoleExit.DONE}


def pause_in_stop(server, api):
    """Freeze all processes of a server for longer than `shutdown_s`, when an API process has nearly stopped."""
    finish = Writer.finish

    async def finish_after_a_pause(writer):
        if WORLD.process is api:
            for one in (paused := server.processes()):
                WORLD.send_signal(one, signal.SIGSTOP)
            WORLD.after(30, lambda: [WORLD.send_signal(one, signal.SIGCONT) for one in paused])
            WORLD.sleep(0.01)
            await trio.sleep(0.1)
        await finish(writer)

    Writer.finish = finish_after_a_pause


@pytest.mark.parametrize("layout", [{}, {"drives": 4}, {"hosts": 3}], ids=["folder", "drives", "hosts"])
def test_a_pause_of_the_whole_host_does_not_use_up_the_time_of_its_stop(layout):
    (site := Site()).start(**layout)
    site.put("k")
    pause_in_stop(site.servers[0], site.process("api-1"))
    began = WORLD.now
    assert exit_codes(begin_stop(site.servers[0])) == {}
    assert WORLD.now > began + 30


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
    async def ask_for_a_restart(_care):
        await until(is_due.is_set)
        WORLD.send_signal(WORLD.process, signal.SIGTERM)
        await trio.to_thread.run_sync(time.sleep, 0.01)

    Care.run, is_due = ask_for_a_restart, threading.Event()
    (site := Site()).start()
    supervisor = site.process("server")
    is_due.set()
    assert WORLD.join(supervisor, 30) is not None


@pytest.mark.parametrize("names", ["SIGUSR2", "SIGUSR2-SIGTERM", "SIGTERM-SIGUSR2"])
def test_a_stop_wins_over_a_restart_that_a_client_has_asked_for(names):
    executed = []
    command.execute_again = lambda: executed.append(True)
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
    for server in site.servers:
        server.cut_power()
    for server in site.servers[: 1 if others == "off" else 3]:
        boot(server.host)
    site.launch(server := site.servers[0])
    while "api-1" not in map(name_of, server.processes()):
        time.sleep(0.01)
    time.sleep(0.1)
    assert exit_codes(begin_stop(server)) == {}


def test_an_api_process_that_hangs_in_its_stop_says_so():
    (site := Site()).start()
    site.fail_in("api-1", Writer, "finish")
    assert exit_codes(begin_stop(site.servers[0])) == {"api-1": RoleExit.INTERNAL}
    wait(lambda: "stop_timed_out" in (site.folder / "run/api-1.log").read_text())
