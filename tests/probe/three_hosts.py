"""The objects and disks of a cluster on three hosts."""

import json
from random import Random

from api.client.endpoint import Access
from cluster.config import FILE_NAME, address, load
from tests.probe.conftest import Http
from tests.probe.namespaces import address_of, entered

HOSTS = (1, 2, 3)


def content(key):
    return Random(key).randbytes(20_000)


def request(hosts, host, method, key, **options):
    """Send a request for an object to the API process of a host, from that host."""
    keys = json.loads((hosts.folders[1] / "credentials.json").read_text())
    http = Http(Access("http://127.0.0.1:9000", keys["access_key"], keys["secret_key"]))
    with entered(host):
        return http(method, f"/objects/{key}", content(key) if method == "PUT" else None, **options)


def disks(hosts, host):
    """The configured chunk daemons of a host."""
    config = load(hosts.folders[host] / FILE_NAME)
    return [node for node in config.chunkd if address(node.listen).host == address_of(host)]
