"""Starts, watches and promotes the standbys of a `Site`."""

import time

from tests.driver.commands import wait
from tests.stored import unpack, volumes
from tests.stored.releases import RELEASES


def add_standby(site, primary, standby, *options, name="second", more=()):
    """Start `standby` with a new token of `primary`, and return the token. `more` has options of the server."""
    token = primary.run("standby", "add", name, f"--origin=http://{primary.address}:9000", *options).stdout.strip()
    folders = [drive.folder for drive in standby.drives]
    standby.command = ["server", *folders, "--console-address=:9001", f"--standby={token}", *more]
    site.launch(standby)
    return token


def standby_facts(server):
    return (server.status().get("standbys") or [{"state": "unknown"}])[0]


def wait_for_state(server, state="current", **options):
    return wait(lambda: standby_facts(server), lambda found: found["state"] == state, **options)


def wait_until_caught_up(standby):
    """Wait until the standby has all changes that were made before the call."""
    began = time.monotonic()

    def has_caught_up(found):
        return found["state"] == "current" and found["lag_s"] + 0.5 < time.monotonic() - began

    return wait(lambda: standby_facts(standby), has_caught_up)


def start_pair(site, *options, drives=1, standby_drives=1, **named):
    """Start a primary, and a standby that has caught up. Return both."""
    site.start(drives=drives, **named)
    add_standby(site, first := site.servers[0], second := site.new_server(standby_drives), *options)
    wait_until_caught_up(second)
    return first, second


def stored_pair(site):
    """The stored primary and its standby, not yet started."""
    unpack(f"standby-{len(RELEASES)}", site.mode.root)
    site.key = volumes.ROOT
    for name, server in zip(("primary", "standby"), servers := site.hosts(2), strict=True):
        (site.mode.root / name).rename(server.folder)
        server.command = ["server", server.folder, "--console-address=:9001"]
    return servers


def assert_objects(http, bodies, bucket="files"):
    for key, body in bodies.items():
        response = http.s3("GET", f"/{bucket}/{key}")
        assert (response.status, response.body == body) == (200, True), (key, response.body[:300])
