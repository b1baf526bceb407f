"""The driver for scenarios: a cluster on one folder, on drives or on hosts, under a seed or on real processes.

A scenario has the same text in both modes. With `@pytest.mark.simulated` its hosts are simulated. Without that marker
a single host is this machine, and several hosts are network namespaces, for which the test needs the marker `NEEDED`.

    with Site() as site:                        # or the fixture `site` of tests/probe
        site.start(drives=4)                    # `server`; also command="up", or hosts=3 for `autojoin`
        body = site.put("k")
        site.run("bucket", "add", "files", code=1)
        site.wait_ok()

        one, two, three, four = site.hosts(4)   # or empty hosts, on which the scenario types each command
        one.form(two, three)                    # `init`, `up --detach`, `host add`, and `join` on the others
        two.lose()
        wait(three.status, lambda found: found["state"] == "degraded")

    trilith("ls", "--endpoint", url, key=key)   # one command, also without a site

`Site` is the cluster, and `Server` is one of its hosts. A wait for the status uses HTTP, and starts no command.
"""

from tests.driver.commands import IS_SEEDED, TRILITH, Running, spawn, trilith, wait
from tests.driver.http import Http
from tests.driver.real import NEEDED
from tests.driver.server import KEY, Server, join
from tests.driver.site import OPEN, Site, hang

__all__ = [
    "IS_SEEDED",
    "KEY",
    "NEEDED",
    "OPEN",
    "TRILITH",
    "Http",
    "Running",
    "Server",
    "Site",
    "hang",
    "join",
    "spawn",
    "trilith",
    "wait",
]
