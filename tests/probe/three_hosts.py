"""The objects and disks of a cluster on three hosts."""

import shutil
from random import Random

from cluster.config import FILE_NAME, load, parse_address


def content(key):
    return Random(key).randbytes(20_000)


def disks(server):
    """The configured chunk daemons of a host."""
    return [
        node for node in load(server.folder / FILE_NAME).chunkd if parse_address(node.listen).host == server.address
    ]


def add_disk(first, server, name):
    """Add a disk without options. The first host issues its certificate."""
    if server is not first:
        first.run("process", "cert", name, "--new")
        for file in (first.folder / "tls").glob(f"{name}.*"):
            shutil.copy(file, server.folder / "tls")
    server.run("disk", "add", "--name", name)


def six_disks(site, timings=None):
    """Three hosts, each with a second disk that was added later."""
    first, *others = servers = site.hosts(3)
    first.form(*others, timings=timings)
    for number, server in enumerate(servers, 4):
        add_disk(first, server, f"chunk-{number}")
    first.wait_ok()
    return servers
