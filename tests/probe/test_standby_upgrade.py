"""A standby of the latest release follows this version, and its stored data can be promoted by this version."""

import json

import pytest

from tests.driver import NEEDED
from tests.driver.standbys import assert_objects, stored_pair, wait_until_caught_up
from tests.seeded import random_bytes
from tests.stored import volumes
from tests.stored.clusters import assert_recorded_contents
from tests.stored.releases import RELEASES, copy_program

pytestmark = [pytest.mark.probe, pytest.mark.real_starts, NEEDED]


@pytest.fixture
def pair(site):
    return stored_pair(site)


def run_previous_release(site, server):
    server.variables = {
        "PYTHONPATH": str(copy_program(RELEASES[-1].commit, site.mode.root / f"release-{server.number}"))
    }


def assert_version(server, version):
    assert [one["version"] for one in json.loads(server.run("level", "--json").stdout)["members"]] == [version]


def test_a_stored_standby_is_promoted_without_its_primary(site, pair):
    _, standby = pair
    site.launch(standby)
    standby.running.wait_for("is a standby")
    standby.run("standby", "promote", "--force", "--yes")
    with standby.entered():
        assert_recorded_contents(site.mode.root, standby.folder)


@pytest.mark.parametrize("old", ["standby", "primary"])
def test_a_standby_follows_across_versions_makes_a_new_copy_and_is_promoted(site, pair, old):
    primary, standby = pair
    fresh = site.new_server()
    for server in (standby, fresh) if old == "standby" else (primary,):
        run_previous_release(site, server)
    for server in pair:
        site.launch(server)
    wait_until_caught_up(standby)
    assert_version(standby if old == "standby" else primary, RELEASES[-1].version)
    bodies = {f"new-{size}": random_bytes(size) for size in (100, 20_000, 9_000_000)}
    assert all(primary.put(f"/photos/{key}", body) for key, body in bodies.items())

    token = primary.run("standby", "add", "third", f"--origin=http://{primary.address}:9000").stdout.strip()
    fresh.command = ["server", fresh.folder, "--console-address=:9001", f"--standby={token}"]
    site.launch(fresh)
    wait_until_caught_up(fresh)
    assert "the drill has passed" in fresh.run("standby", "drill")

    assert "has all its changes" in standby.run("standby", "promote", "--yes")
    assert_objects(standby.http, volumes.OBJECTS | bodies, "photos")
    assert primary.http.s3("GET", "/photos/inline").status == 503
