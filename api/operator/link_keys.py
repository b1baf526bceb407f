"""Finds the key with which an edge or a standby encrypts its link (`api.runtime.server.site_links`)."""

import trio

from api.protocols.origin.registry import read_edges
from api.runtime.server.site_links import LinkIdentity, LinkKind, LinkRefusal, derive_link_key, link_key_id
from cluster.errors import TrilithError
from metaraft.protocol.calls import MetaCalls
from metaraft.protocol.client import Metadata
from metaraft.protocol.queries.standbys import ListStandbys

_READ_S = 3.0
"""The timeout of the query. It is below the time that an edge allows for a connection."""


class LinkKeys:
    """Remembers the last key of each link. An outdated key grants nothing, because each request is authenticated."""

    def __init__(self, meta: Metadata, cluster_id: str, *, is_standby: bool = False) -> None:
        self._is_standby = is_standby
        self._meta = meta
        self._cluster_id = cluster_id
        self._keys: dict[tuple[LinkKind, str], bytes] = {}

    async def find(self, identity: LinkIdentity) -> bytes | LinkRefusal:
        if identity.caller == self._cluster_id:
            return LinkRefusal.OWN_CLUSTER
        if self._is_standby and identity.kind == "standby":
            return LinkRefusal.IS_STANDBY
        link = identity.kind, identity.name
        if (key := self._keys.get(link)) is None or link_key_id(key) != identity.key_id:
            try:
                digest = await self._read_digest(*link)
            except TrilithError:
                return LinkRefusal.NO_METADATA
            if digest is None:
                self._keys.pop(link, None)
                return LinkRefusal.UNKNOWN_KEY
            key = self._keys[link] = derive_link_key(digest)
        return key if link_key_id(key) == identity.key_id else LinkRefusal.UNKNOWN_KEY

    async def _read_digest(self, kind: LinkKind, name: str) -> bytes | None:
        calls = MetaCalls(self._meta, until=trio.current_time() + _READ_S)
        links = (await read_edges(calls, name)).edges if kind == "edge" else (await calls.read(ListStandbys())).standbys
        return next((one.digest for one in links if one.name == name), None)
