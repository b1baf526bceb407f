"""When `trilith settings` ends, each host that runs serves with the new settings."""

import time

import pytest

from tests.driver import KEY, Http, Site
from trilith._client.settings import ConnectionSettings

pytestmark = pytest.mark.simulated


def assert_region(servers, region):
    for server in servers:
        http = Http(ConnectionSettings(f"http://{server.host.address}:9000", *KEY))
        assert http.s3("HEAD", "/files").headers["x-amz-bucket-region"] == region


def test_a_server_at_rest_uses_a_setting_when_the_command_ends():
    (site := Site()).start()
    time.sleep(40)
    site.run("settings", "set", "s3.region=eu-west-1")
    assert_region(site.servers, "eu-west-1")
    assert site.status()["reasons"] == []
    before = site.process("api-1")
    time.sleep(40)
    site.run("settings", "set", "s3.region=eu-west-1")
    assert site.process("api-1") is before
    assert "not be in use yet" in site.run("settings", "set", "s3.region=eu-west-2", "--no-wait")
    site.run("settings", "set", "s3.region=eu-west-2")
    assert_region(site.servers, "eu-west-2")


def test_the_command_waits_for_all_hosts_that_run_and_names_the_others():
    (site := Site()).start(hosts=3)
    site.run("settings", "set", "s3.region=eu-west-1")
    assert_region(site.servers, "eu-west-1")
    site.servers[2].cut_power()
    time.sleep(20)
    assert f"not yet on {site.servers[2].host.address}" in site.run("settings", "set", "s3.region=eu-west-2")
    assert_region(site.servers[:2], "eu-west-2")
