"""Simulated hosts on which a test causes a problem, runs the command that the status prints, and sees the problem end.

The test runs under a seed, on a further host. It changes a constant of the product by a plain assignment.
"""

import json
import re
import shlex
import subprocess
import threading
import time
from contextlib import contextmanager
from http.client import HTTPException
from pathlib import Path
from typing import NamedTuple

import pytest
import trio
from msgspec.structs import replace

from api.cli.local.first_start import ROOT_VARIABLES
from api.client.endpoint import Access
from chaos.harness.webhook import Webhook
from chaos.sim.machine.drives import Drive
from chaos.sim.machine.files import mount
from chaos.sim.machine.network import NETWORK
from chaos.sim.machine.scheduler import WORLD, Host
from chaos.sim.whole.cluster import Server
from chaos.sim.whole.transcript import name_of
from cluster.config import dump
from cluster.local import create
from tests.probe.conftest import Http
from tests.seeded import random_bytes

KEY = "simulated", "simulated-secret"
PATIENCE_S = 90
OPEN = "--s3-listen=0.0.0.0", "--admin-listen=0.0.0.0", "--insecure-listen"

_SLOW_RAFT = {"heartbeat_s": 0.5, "election_timeout_min_s": 2, "election_timeout_max_s": 3, "leader_fallback_s": 3}
"""Heartbeats are a large part of a test's cost."""


class Case(NamedTuple):
    """The file of `api/operator/status` that reports a problem, words of its text that stand in that file, and the
    first words of its command."""

    file: str
    text: str
    command: str


def mends(*case):
    """Make a test from a function that gets a `Site`, and calls its `follow`. The state must then become `ok`."""

    def decorate(scenario):
        def test():
            scenario(site := Site(Case(*case)))
            assert site.has_followed
            site.wait_ok()

        return pytest.mark.simulated(test)

    return decorate


async def hang(*_given):
    await trio.sleep_forever()


def wait(look, accept=bool, timeout_s=PATIENCE_S):
    """As `block_until`, with the longer pauses that virtual time allows."""
    began = time.monotonic()
    while not accept(seen := look()):
        waited_s = time.monotonic() - began
        assert waited_s < timeout_s, seen
        time.sleep(1 + waited_s / 10)
    return seen


class Site:
    """A cluster. Requests and commands go to the first of its `servers`."""

    def __init__(self, case=None):
        self._case = case
        self.has_followed = False
        self.servers = []

    def start(self, *options, hosts=1, drives=1, command="server", limits=None, timings=None):
        """Run `server` or `up` on one host, or `autojoin` on several. The cluster has the bucket `files`."""
        self.begin(*options, hosts=hosts, drives=drives, command=command, limits=limits, timings=timings)
        wait(self.status, lambda found: len({one["host"] for one in found.get("members", ())}) == min(3, hosts))
        self.wait_ok()
        wait(lambda: self.servers[0].run("bucket", "add", "files", "--dir", self.folder)[0] == 0)

    def begin(self, *options, hosts=1, drives=1, command="server", limits=None, timings=None):
        """Type the commands of `start`, and do not wait."""
        create.dump = lambda config: dump(
            replace(
                config,
                limits=replace(config.limits, **limits or {}),
                timings=replace(config.timings, **_SLOW_RAFT | (timings or {})),
            )
        )
        self.servers = [self.new_server(drives) for _ in range(hosts)]
        addresses = ",".join(server.host.address for server in self.servers)
        for server in self.servers:
            folders = [drive.folder for drive in server.drives]
            server.command = ["server", *folders, "--console-address=:9001", *options]
            if hosts > 1 or command == "up":
                joins = ["autojoin", f"--hosts={addresses}", f"--secret-file={self.file('secret', 32 * 's')}"]
                server.command = [*(joins if hosts > 1 else ["up"]), server.folder, *options]
                server.command += OPEN
                server.command += [f"--disk={folder}/disk" for folder in folders]
            self.launch(server)
        NETWORK.probe()

    def launch(self, server):
        names = ("MINIO_ROOT_USER", "MINIO_ROOT_PASSWORD") if server.command[0] == "server" else ROOT_VARIABLES
        server.type(*server.command, env=dict(zip(names, KEY, strict=True)))

    def new_server(self, drives=1):
        number = 10 + len(NETWORK.hosts)
        host = NETWORK.hosts[f"192.0.2.{number}"] = Host(f"host-{number}", f"192.0.2.{number}")
        return Server(host, [self.new_drive(name, host) for name in "abcdefg"[:drives]], self.new_drive("run", host))

    def new_drive(self, name, host=None):
        host = host or self.servers[0].host
        return mount(Drive(Path(host.name, name).absolute(), Path("attic", host.name, name).absolute(), host, 3e-4))

    def file(self, name, text):
        """A file that all hosts can read."""
        (file := Path("tmp", name).absolute()).write_text(text)
        file.chmod(0o600)
        return file

    def webhook(self, respond=lambda _posted: 200):
        hook = Webhook(respond, WORLD.process.host.address)
        threading.Thread(target=trio.run, args=(hook.run,), daemon=True).start()
        wait(lambda: hook.url)
        return hook

    def process(self, name):
        return next(one for server in self.servers for one in server.processes() if name_of(one) == name)

    def fail_in(self, process, owner, method, error=None):
        """Let a method raise an error until a process ends. Without an error, an async method hangs."""
        victim, usual = self.process(process), getattr(owner, method)

        def failing(*given, **named):
            if WORLD.process is victim and error:
                raise error
            return hang() if WORLD.process is victim else usual(*given, **named)

        setattr(owner, method, failing)

    @contextmanager
    def stopped(self, server=None, *, starts=True):
        self.run("down", server=server)
        yield
        if starts:
            self.launch(server or self.servers[0])

    @property
    def folder(self):
        return self.servers[0].folder

    # ---- requests and commands

    @property
    def http(self):
        return Http(Access(f"http://{self.servers[0].host.address}:9000", *KEY))

    def operator(self, method, path, body=None, server=None):
        http = Http(Access(f"http://{(server or self.servers[0]).host.address}:9001", *KEY))
        return http(method, path, body and json.dumps(body).encode(), content_type="application/json")

    def put(self, key, size=20_000, bucket="files"):
        response = self.http.s3("PUT", f"/{bucket}/{key}", body := random_bytes(size))
        assert response.status == 200, response.body
        return body

    def run(self, *words, code=0, server=None):
        """Type `trilith WORDS`, check its exit code, and return its output."""
        server = server or self.servers[0]
        environment = {"TRILITH_DIR": str(server.folder)}
        program = server.type(*words, env=environment, stdout=subprocess.PIPE, stderr=subprocess.STDOUT)
        output = program.communicate()[0].decode()
        assert program.returncode == code, (words, program.returncode, output)
        return output

    def status(self, server=None):
        try:
            return {"findings": [], "reasons": ["no status"]} | self.operator("GET", "/status", server=server).json
        except (OSError, HTTPException, ValueError) as error:
            return {"findings": [], "reasons": [repr(error)]}

    def wait_ok(self):
        """A process that has just started may not know of a problem yet, so the state must last."""
        times = []

        def has_lasted(reasons):
            times[:] = [] if reasons else [*times, time.monotonic()]
            return times and times[-1] - times[0] >= 12 * self.has_followed

        wait(lambda: self.status()["reasons"], has_lasted)

    def problem(self, *other):
        """Wait until the status shows the problem of the case, or one with an `other` text and command."""

        def problems():
            return [one for one in self.status()["findings"] if one["severity"] not in ("advice", "fact")]

        def matching(found):
            text, command = other or self._case[1:]
            return next((one for one in found if text in one["text"] and f"trilith {command}" in one["command"]), None)

        return matching(wait(problems, matching))

    def follow(self, *more, finding=None, code=0, **placeholders):
        """Run the problem's command on the problem's host, and return its output."""
        finding, self.has_followed = finding or self.problem(), True
        line = re.sub(r"\b[A-Z_]{3,}\b", lambda word: str(placeholders.get(word[0], word[0])), finding["command"])
        server = next((one for one in self.servers if one.host.address == finding["host"]), None)
        return self.run(*shlex.split(line)[1:], *more, code=code, server=server)
