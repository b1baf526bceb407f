"""Hosts with real processes: this machine, or network namespaces on one switch without other connections."""

import os
import shutil
import signal
import socket
import subprocess
from contextlib import ExitStack, contextmanager, nullcontext
from functools import cached_property
from pathlib import Path
from types import SimpleNamespace
from typing import NamedTuple

import pytest

from chaos.harness import namespaces
from chaos.harness.namespaces import host_address, namespace_name, run_ip_command
from cluster.errors import Refused
from cluster.local.sections import edit_config
from cluster.ports import free_loopback_ports
from cluster.process import read_pid
from cluster.work_folder import work_folder_if_running
from tests.driver.server import Server
from tests.folders import short_folder
from tests.long_timeouts import use_long_timeouts
from tests.polling import kill

NEEDED = pytest.mark.skipif(os.getuid() != 0 or shutil.which("ip") is None, reason="namespaces need root and iproute2")

CLIENT = 6
"""The number of the last namespace, which is for clients."""


@contextmanager
def connected_hosts(count):
    """The namespaces from 1 to `count`. Skips the test if there can be none."""
    with ExitStack() as stack:
        try:
            stack.enter_context(namespaces.connected_hosts(count))
        except Refused as error:
            pytest.skip(error.message)
        yield


class Drive(NamedTuple):
    folder: Path

    def erase(self):
        """Take away all that the drive has. Open files stay usable."""
        if self.folder.is_mount():
            subprocess.run(["find", self.folder, "-mindepth", "1", "-delete"], check=True)
        else:
            self.folder.rename(self.folder.with_name(f"erased-{len([*self.folder.parent.iterdir()])}"))


class RealServer(Server):
    """The host in the namespace with this `number`. Without a number it is this machine, with free ports.

    All its commands get the `variables`, and run inside the program `enter`.
    """

    def __init__(self, site, number=None):
        address = host_address(number) if number else "127.0.0.1"
        super().__init__(site, SimpleNamespace(name=f"host-{number or 0}", address=address))
        self.number, self.variables = number, {}
        self.enter = ("ip", "netns", "exec", namespace_name(number)) if number else ()
        if not number:
            self.ports = free_loopback_ports(2)

    def popen(self, line, *, env=None, **options):
        return subprocess.Popen([*self.enter, *line], env={**(env or os.environ), **self.variables}, **options)

    def entered(self):
        """This thread, and the threads and processes that it starts, use the network of this host."""
        return namespaces.in_host_namespace(self.number) if self.number else nullcontext()

    def connect(self, *given):
        with self.entered():
            return socket.create_connection(*given)

    def new_drive(self, name, gib=None):
        """A folder that does not exist yet. With a size, it is a file system of its own."""
        folder = self.site.mode.root / self.host.name / name
        (folder if gib else folder.parent).mkdir(parents=True, exist_ok=True)
        if gib:
            subprocess.run(["mount", "-t", "tmpfs", "-o", f"size={gib}g,mode=700", "drive", folder], check=True)
            self.site.mode.mounts.append(folder)
        return Drive(folder)

    def pids(self):
        """The supervisor is the first."""
        files = sorted(
            work_folder_if_running(self.folder).glob("run/*.pid"), key=lambda file: file.stem != "supervisor"
        )
        return {file.stem: pid for file in files if (pid := read_pid(file))}

    def signal(self, name, number=signal.SIGKILL):
        os.kill(self.pids()[name], number)

    def lose(self):
        kill(self.pids().values())

    def set_link(self, *, is_up):
        run_ip_command("-n", namespace_name(0), "link", "set", f"port{self.number}", "up" if is_up else "down")

    def readdress(self, address):
        """The clients get an address in the same network."""
        run_ip_command("-n", namespace_name(self.number), "address", "flush", "dev", "lan")
        run_ip_command("-n", namespace_name(self.number), "address", "add", f"{address}/24", "dev", "lan")
        run_ip_command(
            "-n",
            namespace_name(CLIENT),
            "address",
            "replace",
            f"{address.rpartition('.')[0]}.{CLIENT}/24",
            "dev",
            "lan",
        )
        run_ip_command("-n", namespace_name(CLIENT), "neighbour", "flush", "all")
        self.host.address = address


class Mode:
    """The folder, the mounts and the namespaces of a site."""

    def __init__(self, site):
        self._site, self._servers, self.mounts, self.outside = site, [], [], None
        self.root = site.enter_context(short_folder())
        site.callback(self._clean_up)

    def new_server(self, *, is_alone=False):
        number = None if is_alone else next(self._numbers)
        self._servers.append(server := RealServer(self._site, number))
        return server

    @cached_property
    def _numbers(self):
        self._site.enter_context(connected_hosts(CLIENT))
        self.outside = RealServer(self._site, CLIENT)
        return iter(range(1, CLIENT))

    def configure(self, folder, limits, timings):
        use_long_timeouts(folder, **timings)
        if limits:
            edit_config(str(folder), lambda document: document.setdefault("limits", {}).update(limits))

    def prepare(self, server, limits, timings):
        """Only `up` can find a cluster with other settings than the defaults."""
        if server.command[0] == "up":
            given = [word for word in server.command[2:] if "-listen" not in str(word)]
            server.init(*given, limits=limits, timings=timings, env=self._site.root_variables("up"))
        else:
            assert not limits | timings, "these need a seed"

    def _clean_up(self):
        for server in self._servers:
            server.lose()
        for folder in self.mounts:
            subprocess.run(["umount", "--lazy", folder], check=True)
