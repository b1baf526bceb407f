"""Prints the layout of a running server."""

import time
from collections.abc import Collection
from contextlib import suppress
from typing import Any

from api.client.endpoint import local_root_connection_settings
from api.client.terminal import print_message
from api.host.folders.folder_set import FolderSet
from cluster.config import Config
from cluster.errors import TrilithError
from cluster.local.endpoints import Endpoints
from cluster.local.hosts import is_reachable_by_other_hosts
from cluster.local.server_drives import DiskSpace, describe_server
from cluster.planner.text import describe_layout
from trilith._client.http import HttpClient, decode

_DISCOVERY_POLLS = 10  # one per second; an API process needs two or three seconds to discover a new disk


def print_layout(folders: FolderSet, config: Config, endpoints: Endpoints, expected: Collection[str] = ()) -> None:
    """Print the roles of a server's drives, its usable space and its protection. Blocks; call it in a thread.

    Prints nothing during a change of the layout, or if other hosts share the data, because the figures would be wrong.
    Waits briefly for the `expected` nodes, which have just been added.
    """
    if folders.needs_layout_change or is_reachable_by_other_hosts(config):
        return
    with suppress(TrilithError, OSError):  # the server must start even without this report
        facts = _read_status(config, endpoints, {node.name for node in folders.config.chunkd if node.name in expected})
        in_classes = {name for one in facts.get("classes", ())[1:] if not one["shares_disks"] for name in one["disks"]}
        disks = {
            one["name"]: DiskSpace(
                one["weight"],
                one["bytes_total"] if one["state"] in ("ok", "full") else 0,
                one["bytes_free"],
                one["is_draining"] or one["name"] in in_classes,
            )
            for one in facts["chunkds"]
        }
        server = describe_server(folders.config, folders.layout, folders.choices, folders.server_folders, disks)
        if any(one.has_objects for one in server.drives):
            standard = (facts.get("classes") or [facts])[0]
            print_message(describe_layout(server, standard.get("usable_bytes")))
            # A restored server converts its objects only after it is resumed.
            is_converting = facts.get("paused") or facts.get("rewrites")
            if server.default.parity and (is_converting or (facts.get("protection") or {}).get("single_copy_buckets")):
                print_message("  this is the protection of new buckets; see `trilith status` for the existing objects")


def _read_status(config: Config, endpoints: Endpoints, disks: set[str]) -> dict[str, Any]:
    """Return the status, once the `disks` are up in it."""
    with HttpClient(local_root_connection_settings(config, endpoints.operator), attempts=1) as client:
        polls = 0
        while True:
            facts = decode(client.call("GET", "/status"), dict[str, Any])
            up = {one["name"] for one in facts["chunkds"] if one["up"] and one["state"] != "starting"}
            if disks <= up or (polls := polls + 1) == _DISCOVERY_POLLS:
                return facts
            time.sleep(1)
