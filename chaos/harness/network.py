"""A cluster with a proxy between each pair of client and member, so that single links can fail.

Members and the APIs connect to members over TCP and TLS, as separate hosts do, but to proxies in this process: each
node has its own configuration. Connections to chunk daemons are direct, unless those of the APIs are wanted as well.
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

from chaos.harness.processes import Roles
from chaos.harness.proxy import Proxy
from cluster.config import ChunkdConfig, MemberConfig, TcpAddress, address, dump
from cluster.local.create import Shape
from cluster.ports import free_ports

type Change = Callable[[Proxy], None]
"""Begins the fault of a link. `Proxy.heal` ends it."""


def hold_one_way(link: Proxy) -> None:
    """Hold the messages of the node that has connected."""
    link.forward.hold()


def _slow(delay_s: float, bytes_per_s: float, link: Proxy) -> None:
    for flow in (link.forward, link.back):
        flow.delay_s, flow.bytes_per_s = delay_s, bytes_per_s


BREAKS: Mapping[str, Change] = {"held": Proxy.hold, "cut": Proxy.cut}

SLOW: Mapping[str, Change] = {
    "50 ms": partial(_slow, 0.05, math.inf),
    "200 ms": partial(_slow, 0.2, math.inf),
    "64 KiB/s": partial(_slow, 0.0, 65536.0),
}


class Network(Roles):
    """The processes of a cluster that uses TCP, and the links to its members.

    With `chunkds` it also has the links from the APIs to the chunk daemons. `config` has no proxies.
    """

    def __init__(
        self, folder: Path, shape: Shape, seed: int, *, chunkds: bool = False, wrap: dict[str, list[str]] | None = None
    ) -> None:
        super().__init__(folder, shape, wrap=wrap)
        self.members = [member.name for member in self.config.member]
        self.apis = [api.name for api in self.config.api]
        pairs = [pair for pair in itertools.product(self.members + self.apis, self.members) if pair[0] != pair[1]]
        if chunkds:
            pairs += itertools.product(self.apis, [node.name for node in self.config.chunkd])
        self._ports, rng = dict(zip(pairs, free_ports(len(pairs)), strict=True)), random.Random(seed)
        self.links = {pair: Proxy(port, self._port(pair[1]), rng) for pair, port in self._ports.items()}
        """By the node that connects and the node that listens."""

    def _port(self, name: str) -> int:
        node = self.config.role(name)
        assert isinstance(node, MemberConfig | ChunkdConfig)
        found = address(node.listen, self.config.base)
        assert isinstance(found, TcpAddress)
        return found.port

    @asynccontextmanager
    async def running(self) -> AsyncIterator[None]:
        """Run the proxies and all processes."""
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
            self.files[source] = file = self.folder / f"cluster-{source}.toml"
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

    def between(self, ones: Iterable[str], others: Iterable[str]) -> list[Proxy]:
        """All links between two groups, both ways."""
        ones, others = list(ones), list(others)
        pairs = {*itertools.product(ones, others), *itertools.product(others, ones)}
        return [link for pair, link in self.links.items() if pair in pairs]

    def links_of(self, name: str, *, with_apis: bool) -> list[Proxy]:
        """The links between a node and all members, and perhaps the APIs."""
        return self.between([name], self.members + self.apis if with_apis else self.members)

    def connected(self, one: str, other: str) -> bool:
        """Whether two members can communicate both ways."""
        return self.links[one, other].open and self.links[other, one].open

    def heal(self) -> None:
        """Make all links work."""
        for link in self.links.values():
            link.heal()
