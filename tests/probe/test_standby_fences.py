"""Fences, the wait after a start, and interrupted promotions, in the simulator."""

import json
import math
import shutil
import signal
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from http.client import HTTPException

import pytest
import trio

from api.core.data.space import SpaceView
from api.operator.standby.content import StandbyContent
from api.operator.standby.primary import StandbyCalls
from api.operator.standby.promotion import RunningStandby
from chaos.sim.machine.network import NETWORK
from chaos.sim.machine.programs import boot
from chaos.sim.machine.scheduler import WORLD
from cluster.errors import Unavailable
from tests.driver.commands import Running, wait
from tests.driver.standbys import add_standby, assert_objects, start_pair, wait_for_state, wait_until_caught_up

pytestmark = pytest.mark.simulated


def set_link(first, second, *, is_up):
    """Connect or separate two hosts. Clients still reach both."""
    for link in ((first.host, second.host), (second.host, first.host)):
        NETWORK.delays_s[link] = NETWORK.delay_s if is_up else math.inf


def serves(server):
    with suppress(OSError, HTTPException):
        return server.http.s3("GET", "/files?list-type=2", timeout_s=2).status == 200
    return False


def health(server, check):
    return server.http("GET", f"/minio/health/{check}", key=False).status


def restart(site, server):
    server.cut_power()
    boot(server.host)
    site.launch(server)


def problems(server):
    return " ".join(server.status()["reasons"])


class Breakpoint:
    """Holds the next call of an async method back, before or after it has run, until `is_reached` is cleared."""

    def __init__(self, owner, method, when):
        self.is_reached, usual = False, getattr(owner, method)

        async def held(*given, **named):
            setattr(owner, method, usual)
            result = await usual(*given, **named) if when == "after" else None
            self.is_reached = True
            while self.is_reached:  # noqa: ASYNC110
                await trio.sleep(0.05)
            return result if when == "after" else await usual(*given, **named)

        setattr(owner, method, held)


# ---- a fence is a fact in the log


@pytest.mark.parametrize("drives", [1, 3])
def test_a_process_that_has_not_polled_since_the_fence_serves_no_outdated_read(site, drives):
    first, second = start_pair(site, drives=drives)
    site.put("k")
    stalled, read = first.process("api-1"), SpaceView.read

    async def read_without_learning(self, **options):
        info = await read(self, **options)
        self.why_not_primary *= WORLD.process is not stalled
        return info

    SpaceView.read = read_without_learning
    second.run("standby", "promote", "--yes")
    assert second.put("/files/k", b"new")
    assert second.put("/other", b"")
    for target in ("/files/k", "/files/missing", "/files?list-type=2", "/files?versioning", "/other/k", "/"):
        assert first.http.s3("GET", target).status == 503, target
    assert first.http("GET", "/buckets/files/objects/k").status == 503
    assert first.status()["role"] == "replaced"


def test_a_refused_fence_is_a_problem_until_the_old_primary_has_become_a_standby(site):
    first, second = start_pair(site)
    site.put("k")
    first.run("backup", "add", saved := site.new_drive("usb").folder / "saved", "--full")
    bodies = {"k": site.put("k")}
    wait_until_caught_up(second)
    first.running.stop()
    shutil.copy(first.folder / "cluster.key", key := saved.with_name("cluster.key"))
    first.drives[0].erase()
    first.run("backup", "restore", saved, "--server", first.folder, f"--cluster-key-file={key}")
    site.launch(first)
    wait(lambda: serves(first), timeout_s=20)  # a restored cluster waits for no standby

    assert "the old primary is not fenced" in second.run("standby", "promote", "--force", "--yes")
    assert_objects(second.http, bodies)
    restart(site, second)
    time.sleep(60)
    assert "refuses the fence" in problems(second)

    first.running.stop()
    first.drives[0].erase()
    add_standby(site, second, first, name="first")
    wait(lambda: "not fenced" not in problems(second))
    assert json.loads((second.folder / "standby.secret").read_text())["stage"] == "done"


def test_a_fence_that_an_operator_has_lifted_during_the_restart_is_a_problem_at_the_new_primary(site):
    first, second = start_pair(site)
    stop = Breakpoint(RunningStandby, "_finish", "before")
    promoting = second.begin("standby", "promote", "--yes")
    wait(lambda: stop.is_reached, pause_s=0.1)
    assert "gives it up by itself" in first.run("standby", "remove", "second", "--force", code=None)
    set_link(first, second, is_up=False)
    stop.is_reached = False
    assert "not fenced" not in promoting.finish()
    time.sleep(30)
    assert "not fenced" not in problems(second)
    assert "both sites will accept writes" in first.run("standby", "remove", "second", "--force")
    set_link(first, second, is_up=True)
    wait(lambda: "refuses the fence" in problems(second))


# ---- the wait after a start


def test_an_old_primary_that_starts_without_its_link_serves_nothing_until_it_is_fenced(site):
    first, second = start_pair(site)
    site.put("k")
    wait_until_caught_up(second)
    first.cut_power()
    second.run("standby", "promote", "--force", "--yes")
    set_link(first, second, is_up=False)
    boot(first.host)
    site.launch(first)
    first.running.wait_for("until it hears from the standby second.*standby skip")
    assert [health(first, one) for one in ("live", "cluster/read", "ready", "cluster")] == [200, 200, 503, 503]
    for name in ("meta-1", "api-1"):
        first.signal(name)
        time.sleep(60)
        assert [first.http.s3(method, "/files/k").status for method in ("GET", "PUT")] == [503, 503]
    assert "waits for its standbys" in first.run("user", "add", "someone", code=5)
    assert (first.status()["role"], second.status()["state"]) == ("waiting", "degraded")

    set_link(first, second, is_up=True)
    wait(lambda: first.status()["role"] == "replaced")
    assert "has replaced this cluster" in first.run("standby", "skip", "--yes", code=None)
    assert "has replaced this cluster" in first.run("standby", "skip", code=None)
    assert health(first, "cluster/read") == 503
    wait(lambda: "not fenced" not in problems(second))


@pytest.mark.parametrize("drives", [1, 3])
def test_only_the_start_of_a_server_waits_for_a_silent_standby(site, drives):
    first, second = start_pair(site, drives=drives)
    restart(site, first)
    assert wait(lambda: first.http.s3("PUT", "/files/k"), retried=OSError, pause_s=0.05).status == 200
    second.running.stop()
    wait_for_state(first, "silent")
    assert "After its next start, this site serves no clients" in problems(first)
    for _ in range(2):
        for name in first.pids():
            first.signal(name)
            time.sleep(8)
            wait(lambda: first.put("/files/k", b"new"), timeout_s=20)
        restart(site, first)
        first.running.wait_for("standby skip")
        assert "no longer waits" in first.run("standby", "skip", "--yes")
        first.running.wait_for("Trilith is ready")
    restart(site, first)
    first.running.wait_for("standby skip")
    assert "both sites will accept writes" in first.run("standby", "remove", "second")
    first.wait_ok()
    site.put("k")


def test_a_start_does_not_wait_for_a_standby_without_a_complete_copy(site):
    site.start()
    site.put("large", 3_000_000)
    first, second = site.servers[0], site.new_server()
    first.run("standby", "add", "unused")
    add_standby(site, first, second, "--bandwidth=20KiB")
    wait_for_state(first, "copying")
    second.running.stop()
    restart(site, first)
    wait(lambda: serves(first), timeout_s=20)


def test_a_server_is_ready_after_its_wait_only_once_it_has_created_its_default_buckets(site):
    first, second = start_pair(site)
    for one in (second, first):
        one.running.stop()
    env = site.root_variables("server") | {"MINIO_DEFAULT_BUCKETS": "fresh"}
    first.running = site.enter_context(Running(*first.command, server=first, env=env))
    first.running.wait_for("standby skip")
    assert [health(first, one) for one in ("live", "cluster/read?caught-up=true", "ready")] == [200, 200, 503]
    first.running.process.send_signal(signal.SIGSTOP)
    first.run("standby", "skip", "--yes")
    time.sleep(3)
    assert [health(first, one) for one in ("live", "cluster/read", "ready", "cluster")] == [200, 200, 503, 503]
    first.running.process.send_signal(signal.SIGCONT)
    wait(lambda: health(first, "ready") == 200, pause_s=0.05)
    assert first.http.s3("HEAD", "/fresh").status == 200


def start_without_drive(site, server, *, has_member):
    """Start a stopped server without one of its two drives, so that it refuses changes. That drive is erased."""
    server.drives.sort(key=lambda one: (one.folder / "meta-1").exists() == has_member)
    server.drives[1].erase()
    server.command.remove(server.drives[1].folder)
    site.launch(server)
    server.command.insert(2, server.drives[1].folder)  # the next start takes it for a new drive


def test_a_server_that_fails_over_to_its_mirror_waits_for_its_standby_and_is_fenced(site):
    first, second = start_pair(site, drives=2)
    first.running.stop()
    second.run("standby", "promote", "--force", "--yes")
    start_without_drive(site, first, has_member=True)
    first.running.wait_for("standby skip")
    wait(lambda: "needs both drives" in problems(second))
    assert not serves(first)
    first.running.stop()
    site.launch(first)
    wait(lambda: first.status().get("role") == "replaced")
    wait(lambda: "not fenced" not in problems(second))


def test_a_start_waits_for_a_standby_that_has_finished_its_copy_while_the_primary_could_not_write(site):
    site.start(drives=2)
    site.put("large", 1_000_000)
    first, second = site.servers[0], site.new_server()
    add_standby(site, first, second, "--bandwidth=20KiB")
    wait_for_state(first, "copying")
    first.running.stop()
    start_without_drive(site, first, has_member=False)
    wait_until_caught_up(second)
    first.running.stop()
    second.run("standby", "promote", "--force", "--yes")
    set_link(first, second, is_up=False)
    site.launch(first)
    time.sleep(30)
    assert (first.status()["role"], serves(first)) == ("waiting", False)


def test_a_rolling_restart_does_not_wait_but_a_cluster_that_has_lost_its_majority_does(site):
    site.start(hosts=3)
    hosts, second = site.servers, site.new_server()
    add_standby(site, hosts[0], second)
    wait_until_caught_up(second)
    time.sleep(3)
    second.running.stop()
    for host in hosts:
        restart(site, host)
        wait(lambda host=host: host.put("/files/k", b"new"), timeout_s=40)
        time.sleep(10)
    for host in hosts[:2]:
        host.cut_power()
    time.sleep(30)
    for host in hosts[:2]:
        boot(host.host)
        site.launch(host)
        wait(lambda host=host: host.status().get("role") == "waiting")
    assert not any(serves(one) or one.put("/files/k", b"lost") for one in hosts)
    site.launch(second)
    wait(lambda: all(map(serves, hosts)))


# ---- planned promotions

STEPS = {
    "before the record": (RunningStandby, "_fence_and_drain", "before"),
    "before the call": (RunningStandby, "_fence", "before"),
    "before the fence": (StandbyCalls, "_fence", "before"),
    "before the response": (StandbyCalls, "_fence", "after"),
    "before the last changes": (RunningStandby, "_drain", "before"),
    "before the decision": (RunningStandby, "_finish", "before"),
    "before the restart": (RunningStandby, "_finish", "after"),
}


@pytest.mark.parametrize("fault", ["standby", "primary", "link", "command"])
def test_one_site_serves_with_all_writes_wherever_a_planned_promotion_is_interrupted(site, fault):
    first, second = start_pair(site)
    bodies = {}
    for number, step in enumerate(STEPS):
        stop = Breakpoint(*STEPS[step])
        promoting = second.begin("standby", "promote", "--yes")
        wait(lambda stop=stop: stop.is_reached, pause_s=0.05)
        if first.put(f"/files/{number}", body := 5000 * step.encode()):
            bodies[str(number)] = body
        set_link(first, second, is_up=fault == "command")
        if fault == "command":
            promoting.process.kill()
        elif fault != "link":
            restart(site, first if fault == "primary" else second)
        stop.is_reached = False
        for _ in range(5):
            time.sleep(7)
            assert not (serves(second) and serves(first)), step
        set_link(first, second, is_up=True)
        wait(lambda sites=(first, second): any(map(serves, sites)))
        promoting.process.wait(90)
        time.sleep(10)
        assert serves(first) != serves(second), step
        assert "--force" not in promoting.said
        if serves(second):
            assert promoting.process.poll() == 0 or fault != "link", promoting.said
            first, second = second, first
            second.running.stop()
            add_standby(site, first, second, name=f"after-{number}")
        assert_objects(first.http, bodies)
        wait_until_caught_up(second)


def test_a_standby_that_cannot_apply_the_last_changes_lets_the_primary_serve_again(site):
    first, second = start_pair(site)
    stop = Breakpoint(StandbyCalls, "_fence", "before")
    promoting = second.begin("standby", "promote", "--yes")
    wait(lambda: stop.is_reached, pause_s=0.05)
    site.fail_in("api-1", StandbyCalls, "_fetch_chunks", Unavailable("NoCopyReached", "a disk is down"))
    bodies, stop.is_reached = {"last": site.put("last")}, False
    assert "a disk is down. The promotion was given up" in promoting.finish(code=5)
    wait(lambda: first.put("/files/k", b"k"), timeout_s=5)
    first.signal("api-1")
    wait_until_caught_up(second)
    assert "has all its changes" in second.run("standby", "promote", "--yes")
    assert_objects(second.http, bodies | {"k": b"k"})


def test_a_late_fence_of_a_promotion_that_was_given_up_stops_no_site(site):
    first, second = start_pair(site)
    late = Breakpoint(StandbyCalls, "_fence", "before")
    promoting = second.begin("standby", "promote", "--yes")
    wait(lambda: late.is_reached, pause_s=0.05)
    assert "was given up" in promoting.finish(code=5)
    time.sleep(5)
    late.is_reached = False
    for _ in range(20):
        time.sleep(0.1)
        assert serves(first)


def test_a_load_balancer_keeps_the_link_of_a_standby_until_its_promotion_has_finished(site):
    first, second = start_pair(site, "--bandwidth=20KiB")
    fence = Breakpoint(StandbyCalls, "_fence", "before")
    promoting = second.begin("standby", "promote", "--yes")
    wait(lambda: fence.is_reached, pause_s=0.05)
    content = Breakpoint(StandbyContent, "ensure", "before")
    bodies, fence.is_reached = {"last": site.put("last", 3_000_000)}, False
    wait(lambda: not serves(first))
    time.sleep(20)
    assert [health(first, one) for one in ("cluster/read", "ready", "cluster")] == [200, 503, 503]
    assert "is replacing this site" in problems(first)
    content.is_reached, began = False, time.monotonic()
    assert "has all its changes" in promoting.finish()
    assert time.monotonic() - began < 30, "the bandwidth limit must not prolong the outage"
    assert_objects(second.http, bodies)
    wait(lambda: health(first, "cluster/read") == 503, timeout_s=10)


def test_a_slow_restart_is_not_taken_for_a_stopped_server(site):
    _, second = start_pair(site)
    with ThreadPoolExecutor() as pool:
        commands = [pool.submit(second.run, "standby", "promote", "--yes")]
        wait(lambda: "stopped" in second.running.said.split(), pause_s=0.0001)
        second.running.process.send_signal(signal.SIGSTOP)
        commands.append(pool.submit(second.run, "standby", "promote", "--yes"))
        time.sleep(60)
        second.running.process.send_signal(signal.SIGCONT)
        assert all("this site is the primary" in one.result() for one in commands)
