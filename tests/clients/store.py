"""The cluster for the tests of clients, with a second API that uses HTTPS.

It runs without a supervisor, so a killed process stays dead until the test starts it again.
"""

import io
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Any

import msgspec

from chaos.harness.processes import ClusterProcesses
from cluster import identity
from cluster.config import ApiConfig
from cluster.errors import OutcomeUnknown, Unavailable
from cluster.ports import free_loopback_ports
from tests.clients.scenarios.steps import MIB
from tests.folders import DISK, short_folder
from tests.long_timeouts import init_cluster
from tests.polling import block_until
from tests.seeded import random_bytes
from trilith._client.http import HttpClient, decode
from trilith._client.settings import ConnectionSettings


@contextmanager
def running_store(*, https: bool = True, **sections: Any) -> Iterator[Store]:
    """A cluster with these sections of cluster.toml. It has an API for HTTP, and one for HTTPS as `localhost`."""
    with short_folder(DISK) as folder:
        roles = ClusterProcesses(init_cluster(folder / "c"))
        if https:
            identity.make_ca(tls := roles.folder / "tls", roles.config.cluster_id)
            identity.make_node_certificate(tls, "localhost")
            port, admin_port = free_loopback_ports(2)
            secure = ApiConfig(
                name="api-2",
                object_listen=f"127.0.0.1:{port}",
                operator_listen=f"127.0.0.1:{admin_port}",
                tls_cert=str(tls / "localhost.pem"),
                tls_key=str(tls / "localhost.key"),
            )
            sections["api"] = (*roles.config.api, secure)
        roles.configure(msgspec.structs.replace(roles.config, **sections))
        with roles:
            yield Store(roles)


@dataclass
class Store:
    """The cluster's endpoints, and the names of the processes that are down."""

    roles: ClusterProcesses
    down: list[str] = field(default_factory=list)

    @property
    def access(self) -> ConnectionSettings:
        """The HTTP endpoint and the root key."""
        return self.roles.access()

    @property
    def https(self) -> str:
        """The HTTPS endpoint, whose certificate `CA` has signed."""
        return f"https://localhost:{self.roles.config.api[1].object_listen.rpartition(':')[2]}"

    @property
    def virtual(self) -> str:
        """The HTTP endpoint for virtual-host style: subdomains are buckets."""
        return f"http://s3.localhost:{self.access.endpoint.rpartition(':')[2]}"

    @property
    def ca_cert(self) -> Path:
        """The certificate of the cluster's own CA."""
        return self.roles.folder / "tls" / "ca.pem"

    def degrade(self) -> None:
        """Kill the leader and a chunk daemon, and wait until writes succeed without them."""
        with HttpClient(self.roles.access(operator=True)) as client:
            # The status names no leader if the leader responds late.
            leader = block_until(lambda: decode(client.call("GET", "/status"), dict[str, Any])["leader"])
        self.down = [str(leader), "chunk-2"]
        for name in self.down:
            self.roles.kill(name)
        self.wait_writable()

    def kill_all_members(self) -> list[str]:
        """Kill all running processes at the same time; returns their names."""
        names = [node.name for node in self.roles.config.nodes if node.name not in self.down]
        for name in names:
            self.roles.processes[name].kill()
        for name in names:
            self.roles.processes[name].wait()
        return names

    def start(self, names: list[str]) -> None:
        """Start processes again, and wait until they are ready and writes succeed."""
        for name in names:
            self.roles.start(name, wait=False)
        for name in names:
            self.roles.wait_ready(name)
        self.wait_writable()

    def wait_writable(self) -> None:
        """Wait until the write of a chunk is acknowledged."""
        body = partial(io.BytesIO, random_bytes(MIB))

        def write() -> bool:
            with HttpClient(self.access) as client:
                client.call("PUT", "/objects/writable", body=body, size=MIB, repeatable=False)
            return True

        block_until(write, retried=(Unavailable, OutcomeUnknown), logs=self.logs)

    def logs(self, *, bytes_max: int = 2000) -> str:
        """The ends of the APIs' logs, for the message of a failed test."""
        names = [api.name for api in self.roles.config.api]
        ends = [self.roles.log_file(name).read_text(errors="replace")[-bytes_max:] for name in names]
        return "".join(f"\n--- {name}\n{end}" for name, end in zip(names, ends, strict=True))
