"""Simulated hosts. The test runs on an additional host, and may change a constant of the product by a plain
assignment."""

import errno
import signal
import socket
from math import inf
from pathlib import Path

from msgspec.structs import replace

from chaos.sim.machine.drives import Drive
from chaos.sim.machine.files import mount
from chaos.sim.machine.network import NETWORK, Endpoint
from chaos.sim.machine.programs import SimulatedPopen, cut_power
from chaos.sim.machine.scheduler import WORLD, Host
from chaos.sim.whole.transcript import process_label
from cluster.config import dump
from cluster.local import create
from cluster.local.sections import edit_config
from tests.driver.server import Server

_SLOW_RAFT = {"heartbeat_s": 0.5, "election_timeout_min_s": 2, "election_timeout_max_s": 3, "leader_fallback_s": 3}
"""Heartbeats are a large part of a test's cost."""


class SeededServer(Server):
    """`memory` is the host's /run."""

    def __init__(self, site):
        number = 10 + len(NETWORK.hosts)
        super().__init__(site, Host(f"host-{number}", f"192.0.2.{number}"))
        NETWORK.hosts[self.address] = self.host
        self.memory = self.new_drive("run")

    @property
    def typing_s(self):
        """The pause before a command on a host that the scenario has set up itself. A real command needs this long to
        start, and the cluster learns the effects of the previous command meanwhile."""
        return 0 if self.command else 1

    def popen(self, line, **options):
        return SimulatedPopen(line, host=self.host, **options)

    def connect(self, address, timeout_s=None, _source=None):
        connected = socket.socket(fileno=Endpoint(socket.AF_INET, self.host).open())
        connected.settimeout(timeout_s)
        connected.connect(address)
        return connected

    def new_drive(self, name, gib=None):
        """Each drive is a file system of its own."""
        folder, attic = Path(self.host.name, name).absolute(), Path("attic", self.host.name, name).absolute()
        drive = mount(Drive(folder, attic, self.host, 3e-4))
        if gib:
            drive.total_bytes = drive.free_bytes = gib << 30
        return drive

    def processes(self):
        return [one for one in WORLD.processes.values() if one.host is self.host and one.code is None]

    def process(self, name):
        """The simulated process of a node or a command, or None."""
        return next((one for one in self.processes() if process_label(one) == name), None)

    def pids(self):
        return {process_label(one): one.pid for one in reversed(self.processes()) if "--node" in one.name}

    def signal(self, name, number=signal.SIGKILL):
        WORLD.send_signal(self.process(name), number)

    def lose(self):
        for process in self.processes():
            WORLD.terminate(process)

    def cut_power(self):
        """Also lose what the drives have not synced. The host stays off until `boot`."""
        cut_power(self.host)
        self.memory.erase()

    def set_link(self, *, is_up):
        for other in {*NETWORK.hosts.values()} - {self.host}:
            for link in ((self.host, other), (other, self.host)):
                NETWORK.delays_s[link] = NETWORK.delay_s if is_up else inf

    def readdress(self, address):
        """The connections to other hosts break."""
        NETWORK.hosts[address] = NETWORK.hosts.pop(self.address)
        self.host.address = address
        for end in [*NETWORK.ends.values()]:
            if end.host is self.host and end.peer is not None and end.peer.host is not self.host:
                end.fail(errno.ETIMEDOUT)


class Mode:
    outside = None

    def __init__(self, site):
        self._site, self.root = site, Path("tmp").absolute()
        NETWORK.send_keepalives()

    def new_server(self, *, is_alone=False):
        return SeededServer(self._site)

    def configure(self, folder, limits, timings):
        def change(document):
            for section, values in (("limits", limits), ("timings", _SLOW_RAFT | timings)):
                document.setdefault(section, {}).update(values)

        edit_config(str(folder), change)

    def prepare(self, _server, limits, timings):
        create.dump = lambda config, key: dump(
            replace(
                config,
                limits=replace(config.limits, **limits),
                timings=replace(config.timings, **_SLOW_RAFT | timings),
            ),
            key,
        )
