"""A chunk that lacks its last replica stays known, however its writer and the daemons end."""

import signal
import threading
from contextlib import ExitStack

import pytest

from api.data.chunk_upload import ChunkUpload
from api.steward.repair.reconciler import Reconciler
from chaos.sim.machine.programs import boot
from chaos.sim.machine.scheduler import WORLD
from chaos.sim.whole.transcript import name_of
from tests.polling import block_until, until
from tests.remedies.site import Site, hang, wait
from tests.replicas import replicas_below

pytestmark = pytest.mark.simulated


def held(method, released):
    async def call(*given):
        await until(released.is_set)
        return await method(*given)

    return call


def end(servers, prefix, number):
    def running():
        return [one for server in servers for one in server.processes() if name_of(one).startswith(prefix)]

    ended = running()
    for one in ended:
        WORLD.send_signal(one, number)
    wait(lambda: not any(one in ended for one in running()))


@pytest.mark.parametrize("fault", ["kill", "power cut", "stop", "stop of all", "stop, then kill of all daemons"])
@pytest.mark.parametrize(
    "layout", [{"drives": 4}, {"hosts": 3}, {"command": "up", "drives": 3}], ids=["drives", "hosts", "up"]
)
def test_the_status_is_not_ok_until_the_unsent_replica_is_made(layout, fault):
    start_put = ChunkUpload._start_put

    def hold_third(self, node, put):
        if len(self._running) == 2:
            self._running[put] = None
        else:
            start_put(self, node, put)

    def replicas():
        return sum(len(replicas_below(drive.folder)) for server in site.servers for drive in server.drives)

    ChunkUpload._start_put = hold_third
    site = Site()
    site.start(**layout)
    wait(lambda: (site.status()["repair"] or {}).get("step") == "done")
    server = site.servers[0]
    repairs = threading.Event()
    for name in ("repair_all", "_restore_named"):
        setattr(Reconciler, name, held(getattr(Reconciler, name), repairs))
    site.put("k")
    assert replicas() == 2
    if fault == "power cut":
        server.cut_power()
        boot(server.host)
        site.launch(server)
    elif fault == "stop of all":
        with ExitStack() as stack:
            for one in site.servers:
                stack.enter_context(site.stopped(one))
    else:
        end([server], "api-", signal.SIGKILL if fault == "kill" else signal.SIGTERM)
        if "daemons" in fault:
            wait(lambda: any(list(drive.folder.rglob("short")) for drive in server.drives))
            end(site.servers, "chunk-", signal.SIGKILL)
    reasons = wait(lambda: site.status()["reasons"], lambda found: all("too few replicas" in one for one in found))
    assert reasons
    repairs.set()
    block_until(lambda: not site.status()["reasons"])
    assert replicas() == 3
    wait(lambda: not any(list(drive.folder.rglob("short")) for one in site.servers for drive in one.drives))


def test_an_orderly_restart_leaves_no_doubt():
    site = Site()
    site.start(drives=4)
    site.put("k")
    with site.stopped():
        Reconciler._count = hang
    site.wait_ok()
