"""Edges as real processes in front of a cluster of `Roles`."""

import json
import os
import subprocess
from dataclasses import replace

from cluster.ports import free_loopback_ports
from cluster.process import make_parent_death_hook
from tests.driver import TRILITH, Http, trilith
from tests.polling import block_until


class EdgeProcess:
    """A registered edge; a context manager that runs it. `http` sends requests to it."""

    def __init__(self, roles, name, size="1GiB"):
        self.folder = roles.folder.with_name(name)
        self.port, self._admin_port = free_loopback_ports(2)
        self._options = ("--port", str(self.port), "--admin-port", str(self._admin_port), "--size", size)
        added = trilith("edge", "add", name, "--json", access=roles.access(operator=True))
        self._token = json.loads(added.stdout)["token"]
        self._access = replace(roles.access(), endpoint=f"http://127.0.0.1:{self.port}")
        self.http = Http(self._access)

    def __enter__(self):
        self.start()
        return self

    def __exit__(self, *_):
        self.kill()

    def start(self):
        with self.folder.with_suffix(".log").open("ab") as log:
            self._process = subprocess.Popen(
                [*TRILITH, "edge", "run", self.folder, *self._options],
                env=os.environ | {"TRILITH_EDGE_TOKEN": self._token},
                stdout=log,
                stderr=log,
                preexec_fn=make_parent_death_hook(),  # noqa: PLW1509 - it only calls prctl
            )
        block_until(self.metrics, retried=(OSError,), logs=self.folder.with_suffix(".log").read_text)

    def kill(self):
        self._process.kill()
        self._process.wait()

    def metrics(self):
        admin = Http(replace(self._access, endpoint=f"http://127.0.0.1:{self._admin_port}"))
        return admin("GET", "/metrics", key=False).body.decode()
