"""A writer that dies between its response and the last replica cannot report the chunk."""

import signal

import pytest

from api.data.chunk_upload import ChunkUpload
from api.steward.repair.reconciler import Reconciler
from chaos.sim.machine.programs import boot
from chaos.sim.machine.scheduler import WORLD
from tests.polling import block_until
from tests.remedies.site import Site, hang, wait
from tests.replicas import replicas_below

pytestmark = pytest.mark.simulated


@pytest.mark.parametrize("fault", ["kill", "power cut"])
@pytest.mark.parametrize("layout", [{"drives": 4}, {"hosts": 3}], ids=["four drives", "three hosts"])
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
    server.drives[0].sync(None)  # as the kernel does soon after the start; the pid files show the crash
    site.put("k")
    assert replicas() == 2
    if fault == "kill":
        WORLD.send_signal(site.process("api-1"), signal.SIGKILL)
    else:
        server.cut_power()
        boot(server.host)
        site.launch(server)
    block_until(lambda: not site.status()["reasons"])
    assert replicas() == 3


def test_an_orderly_restart_leaves_no_doubt():
    site = Site()
    site.start(drives=4)
    with site.stopped():
        Reconciler._count = hang
    site.wait_ok()
