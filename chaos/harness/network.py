"""A cluster with a proxy on each link to a member, so that individual links can be made to fail.

Members and API processes connect to the members over TCP and TLS, as they would on separate hosts. Each node has its
own configuration, which points it at proxies in this process. Connections to chunk daemons are direct, unless proxies
between the API processes and the daemons are requested too.
"""

import itertools
import math
import random
from collections.abc import AsyncIterator, Callable, Iterable, Mapping
from contextlib import asynccontextmanager
from functools import partial
from pathlib import Path

import msgspec
import trio

from chaos.harness.processes import ClusterProcesses
from chaos.harness.proxy import Proxy
from cluster.config import ChunkdConfig, MemberConfig, TcpAddress, dump, parse_address
from cluster.local.create import ClusterOptions
from cluster.ports import free_loopback_ports

type LinkFault = Callable[[Proxy], None]
"""A function that starts a fault on a link. `Proxy.heal` ends the fault."""


def stall_one_direction(link: Proxy) -> None:
    """Stall the data that the connecting node sends on a link, while data in the other direction still passes."""
    link.forward.hold_back_data()


def _slow_down_link(delay_s: float, bytes_per_s: float, link: Proxy) -> None:
    for flow in (link.forward, link.back):
        flow.delay_s, flow.bytes_per_s = delay_s, bytes_per_s


LINK_BREAKS: Mapping[str, LinkFault] = {"held": Proxy.hold_back_data, "cut": Proxy.cut}

LINK_SLOWDOWNS: Mapping[str, LinkFault] = {
    "50 ms": partial(_slow_down_link, 0.05, math.inf),
    "200 ms": partial(_slow_down_link, 0.2, math.inf),
    "64 KiB/s": partial(_slow_down_link, 0.0, 65536.0),
}


class ProxiedCluster(ClusterProcesses):
    """The processes of a cluster that uses TCP, with a proxy on each link to a member.

    With `chunkds`, the links from the API processes to the chunk daemons have proxies too. `config` contains the nodes'
    real addresses, not those of the proxies.
    """

    def __init__(
        self,
        folder: Path,
        shape: ClusterOptions,
        seed: int,
        *,
        chunkds: bool = False,
        wrap: dict[str, list[str]] | None = None,
    ) -> None:
        super().__init__(folder, shape, wrap=wrap)
        self.members = [member.name for member in self.config.member]
        self.apis = [api.name for api in self.config.api]
        pairs = [pair for pair in itertools.product(self.members + self.apis, self.members) if pair[0] != pair[1]]
        if chunkds:
            pairs += itertools.product(self.apis, [node.name for node in self.config.chunkd])
        self._ports, rng = dict(zip(pairs, free_loopback_ports(len(pairs)), strict=True)), random.Random(seed)
        self.links = {pair: Proxy(port, self._listen_port(pair[1]), rng) for pair, port in self._ports.items()}
        """The proxy of each link, by the names of the connecting node and the listening node."""

    def _listen_port(self, name: str) -> int:
        node = self.config.node_named(name)
        assert isinstance(node, MemberConfig | ChunkdConfig)
        found = parse_address(node.listen, self.config.base)
        assert isinstance(found, TcpAddress)
        return found.port

    @asynccontextmanager
    async def running(self) -> AsyncIterator[None]:
        """Run the proxies and all processes of the cluster while the context is active."""
        for source in self.members + self.apis:
            members, daemons = (
                tuple(
                    msgspec.structs.replace(node, dial=f"tcp:127.0.0.1:{self._ports[source, node.name]}")
                    if (source, node.name) in self._ports
                    else node
                    for node in nodes
                )
                for nodes in (self.config.member, self.config.chunkd)
            )
            self.config_files[source] = file = self.folder / f"cluster-{source}.toml"
            file.write_text(dump(msgspec.structs.replace(self.config, member=members, chunkd=daemons)))
        async with trio.open_nursery() as nursery:
            for link in self.links.values():
                await nursery.start(link.run)
            async with super().running():
                try:
                    yield
                finally:
                    self.heal()
            nursery.cancel_scope.cancel()

    def links_between_groups(self, ones: Iterable[str], others: Iterable[str]) -> list[Proxy]:
        """Return all links between two groups of nodes, in both directions."""
        ones, others = list(ones), list(others)
        pairs = {*itertools.product(ones, others), *itertools.product(others, ones)}
        return [link for pair, link in self.links.items() if pair in pairs]

    def links_of_node(self, name: str, *, with_apis: bool) -> list[Proxy]:
        """Return the links between a node and all members, and also the API processes if `with_apis` is true."""
        return self.links_between_groups([name], self.members + self.apis if with_apis else self.members)

    def are_members_connected(self, one: str, other: str) -> bool:
        """Return whether two members can communicate in both directions."""
        return self.links[one, other].is_open and self.links[other, one].is_open

    def heal(self) -> None:
        """Remove the faults from all links."""
        for link in self.links.values():
            link.heal()
