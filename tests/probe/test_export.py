"""`trilith export s3` reads the objects and the secrets of a cluster on several drives, and on several hosts."""

import pytest

from tests.clients.environments import program
from tests.driver import NEEDED, join, wait
from tests.migration.stores import ROOT, VARIABLES, Service
from tests.seeded import random_bytes

pytestmark = [pytest.mark.probe, pytest.mark.clients]


def export_from(server, site):
    data, variables = random_bytes(2_000_000), {"XDG_STATE_HOME": str(site.mode.root)}
    variables |= {"TARGET_ACCESS_KEY_ID": ROOT[0], "TARGET_SECRET_ACCESS_KEY": ROOT[1]}
    declared = '[bucket.shop]\n[user.app]\nrights = { shop = ["read"] }\n[key.app]\nuser = "app"\nsecret = "app-secret"'
    wait(lambda: server.run("apply", site.file("site.toml", declared), code=None).returncode == 0)
    server.run("put", site.file("data", data), "shop/data")
    with server.entered(), Service([program("minio")], [site.mode.root / "minio"], VARIABLES) as minio:
        target = minio.ready()
        wait(lambda: target.send("GET", "/minio/admin/v3/list-canned-policies").status == 200)
        assert "the export is complete" in server.run("export", "s3", target.url, env=variables)
        assert target._replace(key=("app", "app-secret")).must("GET", "/shop/data").body == data


def test_from_four_drives(site):
    site.start("--apis=1", drives=4)
    export_from(site.servers[0], site)


@NEEDED
def test_from_one_of_three_hosts_with_https(site):
    one, two, three = site.hosts(3)
    one.up("--apis=1", "--address", one.address, "--public-url", f"https://{one.address}:9000")
    with one.invitation("host", "add", "--count", "2") as token:
        join(token, two, three)
    export_from(two, site)
