"""The cluster of a scenario."""

import re
import shlex
import threading
import time
from contextlib import ExitStack, contextmanager
from importlib import import_module

import trio

from api.host.first_start import ROOT_VARIABLES
from chaos.harness.webhook import Webhook
from chaos.sim.machine.scheduler import WORLD
from tests.driver.commands import IS_SEEDED, Running, wait
from tests.driver.server import KEY
from tests.seeded import random_bytes

OPEN = "--s3-listen=0.0.0.0", "--admin-listen=0.0.0.0", "--insecure-listen"


async def hang(*_given):
    await trio.sleep_forever()


class Site(ExitStack):
    """A cluster. Requests and commands go to the first of its `servers`, unless they name another one.

    On real processes, the end of its context ends all processes and removes all folders. A seed needs no context.
    `case` has the text and the command of the problem that `problem` and `follow` wait for by default.
    """

    def __init__(self, case=None, *, key=KEY):
        super().__init__()
        self.servers, self.key, self.has_followed, self._case = [], key, False, case
        self.mode = import_module("tests.driver.seeded" if IS_SEEDED else "tests.driver.real").Mode(self)

    def __exit__(self, *error):
        return not IS_SEEDED and super().__exit__(*error)

    # ---- hosts

    def start(self, *options, hosts=1, **named):
        """As `begin`, and wait until the cluster is ok. It has the bucket `files`."""
        self.begin(*options, hosts=hosts, **named)
        wait(self.status, lambda found: len({one["host"] for one in found.get("members", ())}) == min(3, hosts))
        self.wait_ok()
        wait(lambda: self.run("bucket", "add", "files", code=None).returncode == 0)

    def begin(self, *options, hosts=1, drives=1, command="server", limits=None, timings=None):
        """Type `server` or `up` on one host, or `autojoin` on several."""
        self.servers = [self.new_server(drives, is_alone=hosts == 1) for _ in range(hosts)]
        addresses = ",".join(server.address for server in self.servers)
        for server in self.servers:
            folders, (port, admin_port) = [drive.folder for drive in server.drives], server.ports
            disks, is_local = [f"--disk={folder}/disk" for folder in folders], server.address == "127.0.0.1"
            if hosts > 1:
                joins = f"--hosts={addresses}", f"--secret-file={self.file('secret', 32 * 's')}"
                server.command = ["autojoin", *joins, server.folder, *options, *OPEN, *disks]
            elif command == "up":
                listen = (f"--port={port}", f"--admin-port={admin_port}") if is_local else OPEN
                server.command = ["up", server.folder, *options, *listen, *disks]
            else:
                local = f"--address=127.0.0.1:{port}", f"--console-address=127.0.0.1:{admin_port}"
                server.command = ["server", *folders, *(local if is_local else ["--console-address=:9001"]), *options]
            self.mode.prepare(server, limits or {}, timings or {})
            self.launch(server)

    def launch(self, server):
        """Type the server's `command`, which is then `running`."""
        server.running = self.enter_context(
            Running(*server.command, server=server, env=self.root_variables(server.command[0]))
        )

    def root_variables(self, command):
        """The variables that give a new cluster the site's `key`."""
        names = ("MINIO_ROOT_USER", "MINIO_ROOT_PASSWORD") if command == "server" else ROOT_VARIABLES
        return dict(zip(names, self.key, strict=True))

    def hosts(self, count):
        """Empty hosts, which become the `servers`. Real processes allow five."""
        self.servers = [self.new_server() for _ in range(count)]
        return self.servers

    def new_server(self, drives=1, *, is_alone=False):
        """An empty host. On real processes, a host that `is_alone` needs no namespace."""
        server = self.mode.new_server(is_alone=is_alone)
        server.drives = [server.new_drive(name) for name in "abcdefghijklmnop"[:drives]]
        return server

    def new_drive(self, name, server=None):
        return (server or self.servers[0]).new_drive(name)

    @property
    def outside(self):
        """The host of remote clients, or None if that is the test's own host."""
        return self.mode.outside

    @property
    def folder(self):
        return self.servers[0].folder

    def file(self, name, content):
        """A file with text or bytes that all hosts can read."""
        (file := self.mode.root / name).write_bytes(content.encode() if isinstance(content, str) else content)
        file.chmod(0o600)
        return file

    @contextmanager
    def stopped(self, server=None, *, starts=True):
        self.run("down", server=server)
        yield
        if starts:
            self.launch(server or self.servers[0])

    # ---- requests and commands

    @property
    def http(self):
        return self.servers[0].http

    def operator(self, method, path, body=None, server=None):
        return (server or self.servers[0]).operator(method, path, body)

    def put(self, key, size=20_000, bucket="files"):
        response = self.http.s3("PUT", f"/{bucket}/{key}", body := random_bytes(size))
        assert response.status == 200, response.body
        return body

    def run(self, *words, server=None, **options):
        """Run a command on the cluster's folder, with the options of `trilith`, and return its output."""
        return (server or self.servers[0]).run(*words, **options)

    def status(self, server=None):
        return (server or self.servers[0]).status()

    def wait_ok(self):
        """After `follow` the state must last, because a process that has just started may not know of a problem."""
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
            text, command = other or self._case
            return next((one for one in found if text in one["text"] and f"trilith {command}" in one["command"]), None)

        return matching(wait(problems, matching))

    def follow(self, *more, finding=None, code=0, **placeholders):
        """Run the problem's command on the problem's host, and return its output."""
        finding, self.has_followed = finding or self.problem(), True
        line = re.sub(r"\b[A-Z_]{3,}\b", lambda word: str(placeholders.get(word[0], word[0])), finding["command"])
        server = next((one for one in self.servers if one.address == finding["host"]), None)
        return self.run(*shlex.split(line)[1:], *more, code=code, server=server)

    # ---- only under a seed

    def webhook(self, respond=lambda _posted: 200):
        hook = Webhook(respond, WORLD.process.host.address)
        threading.Thread(target=trio.run, args=(hook.run,), daemon=True).start()
        wait(lambda: hook.url)
        return hook

    def process(self, name):
        """The simulated process of a node."""
        return next(filter(None, (server.process(name) for server in self.servers)))

    def fail_in(self, process, owner, method, error=None):
        """Let a method raise an error until a process ends. Without an error, an async method hangs."""
        victim, usual = self.process(process), getattr(owner, method)

        def failing(*given, **named):
            if WORLD.process is victim and error:
                raise error
            return hang() if WORLD.process is victim else usual(*given, **named)

        setattr(owner, method, failing)
