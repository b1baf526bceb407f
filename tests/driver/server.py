"""A host of a site, and what a scenario does on it. `real.py` and `seeded.py` have what differs between the modes."""

import json
import signal
from contextlib import ExitStack, contextmanager, suppress
from http.client import HTTPException

from tests.driver.commands import Running, spawn, trilith, wait
from tests.driver.http import Http
from trilith._client.settings import ConnectionSettings

KEY = "simulated", "simulated-secret"
"""The root key of `Site.start`."""


class Server:
    """A host with its `drives`. The first drive has the cluster's `folder`, which `run` and `begin` use by default.

    Each mode adds these methods:

        popen(line, **options)   start a program on this host
        connect(address, ...)    open a connection from this host
        new_drive(name, gib)     an additional drive, with a `folder` and the method `erase`
        pids()                   the process id of each node that runs, by its name
        signal(name, number)     send a signal to a node; SIGKILL by default
        lose()                   kill all processes of this host
        set_link(is_up=...)      connect this host to the network, or cut it off
        readdress(address)       give this host another address
    """

    ports = 9000, 9001

    def __init__(self, site, host):
        self.site, self.host, self.drives = site, host, []
        self.command = []  # what `Site.launch` types
        self.running = None  # that command

    @property
    def address(self):
        return self.host.address

    @property
    def folder(self):
        return self.drives[0].folder

    # ---- commands

    def run(self, *words, env=None, **options):
        """Run a command with the options of `trilith`, and return its output."""
        return trilith(*words, server=self, env={"TRILITH_DIR": str(self.folder), **(env or {})}, **options)

    def begin(self, *words, env=None, **options):
        """Start a command in the background, and return it as `Running`. It ends with the site at the latest."""
        variables = {"TRILITH_DIR": str(self.folder), **(env or {})}
        return self.site.enter_context(Running(*words, server=self, env=variables, **options))

    def type(self, *words, **options):
        """Start a command that is not given the folder, and return its `Popen`."""
        return spawn(*words, server=self, **options)

    def init(self, *options, limits=None, timings=None, **named):
        """Create a cluster whose timings suit the mode."""
        self.run("init", self.folder, *options, **named)
        self.site.mode.configure(self.folder, limits or {}, timings or {})

    def up(self, *options, **named):
        return self.run("up", self.folder, "--detach", *options, **named)

    def down(self, **named):
        return self.run("down", self.folder, **named)

    def form(self, *others, options=(), timings=None):
        """Start a cluster on this host with the `options` of `init`, and let the other hosts join."""
        self.init("--address", self.address, *options, timings=timings)
        self.up()
        with self.invitation("host", "add", "--count", len(others)) as token:
            join(token, *others)

    @contextmanager
    def invitation(self, *words, is_used=True):
        """Run a command that prints a `join` line, and yield the token. `inviting` is that command.

        After the context the command must end by itself if the invitation `is_used`, and is killed otherwise.
        """
        self.inviting = inviting = self.begin(*words)
        yield inviting.wait_for(r" join (trilith1\.\S+) ")[1]
        if is_used:
            inviting.finish()
        else:
            inviting.process.kill()
            inviting.process.wait()

    @contextmanager
    def paused(self, *names):
        """These nodes stand still, and keep their connections."""
        with ExitStack() as stack:
            for name in names:
                self.signal(name, signal.SIGSTOP)
                stack.callback(self.signal, name, signal.SIGCONT)
            yield

    def node(self, role):
        """The name of the first node of a role, such as `api`, that runs on this host."""
        return min(name for name in self.pids() if name.startswith(f"{role}-"))

    # ---- requests

    def client(self, *, operator=False):
        """A client with the root key. It is on another host if `Site.launch` has started this one, else on this one.

        Raises OSError if the folder has no key or no endpoints.
        """
        if self.command:
            return Http(
                ConnectionSettings(f"http://{self.address}:{self.ports[operator]}", *self.site.key), self.site.outside
            )
        endpoints = json.loads((self.folder / "endpoints.json").read_text())
        return Http(ConnectionSettings(endpoints["operator" if operator else "object"], *self.root_key()), self)

    def https(self, ca_cert, key=None):
        """A remote client of the public port, which trusts only the certificate CA in a file."""
        access = ConnectionSettings(f"https://{self.address}:9000", *key or self.root_key(), ca_file=str(ca_cert))
        return Http(access, self.site.outside)

    def root_key(self):
        keys = json.loads((self.folder / "credentials.json").read_text())
        return keys["access_key"], keys["secret_key"]

    @property
    def http(self):
        return self.client()

    def operator(self, method, path, body=None):
        encoded = body and json.dumps(body).encode()
        return self.client(operator=True)(method, path, encoded, content_type="application/json")

    def status(self):
        """The status that this host reports. Without one, the state is `silent`."""
        silent = {"state": "silent", "leader": None, "findings": [], "reasons": ["no status"]}
        try:
            return silent | self.operator("GET", "/status").json
        except (OSError, HTTPException, ValueError) as error:
            return silent | {"reasons": [repr(error)]}

    def wait_ok(self, **options):
        """Wait until all nodes are up and all replicas are made, and return the status."""
        return wait(self.status, lambda found: found["state"] == "ok", **options)

    def put(self, path, body, **options):
        """Whether the cluster acknowledges a PUT through this host."""
        with suppress(OSError, HTTPException):
            return self.http.s3("PUT", path, body, **options).status == 200
        return False

    def members(self):
        """The address of each member, by its name. All members must be voters."""
        members = json.loads(self.run("member", "list", "--json").stdout)
        assert {member["state"] for member in members} == {"voter"}
        return {member["name"]: member["address"].split(":")[1] for member in members}


def join(token, *servers, options=("--apis=1",)):
    """Let hosts join at the same time."""
    for running in [server.begin("join", token, server.folder, *options) for server in servers]:
        running.finish()
