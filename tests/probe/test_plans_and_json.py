"""On a running cluster, each report is one JSON document, and a preview changes nothing."""

import json
import subprocess

import pytest

from api.host.admin import disks as add
from cluster.config import FILE_NAME, load
from tests.api.cli.listed import listed_commands
from tests.driver import Site, wait

pytestmark = pytest.mark.simulated


def printed(site, line):
    variables = {"TRILITH_DIR": str(site.folder)}
    program = site.servers[0].type(*line.split(), "--json", env=variables, stdout=subprocess.PIPE)
    output = program.communicate()[0]
    assert program.returncode == 0, (line, output)
    return json.loads(output)


def test_each_listing_prints_json():
    (site := Site()).start()
    for name, command in listed_commands().items():
        if name.endswith(" list") and not any(parameter.required for parameter in command.params):
            printed(site, name)
    assert printed(site, "level")["members"][0]["name"] == "meta-1"
    assert printed(site, "certificate list") == {"certificate": None}
    site.run("certificate", "renew", "s3.example.com")
    assert "s3.example.com" in printed(site, "certificate list")["certificate"]["names"]


def test_a_preview_prints_json_and_changes_nothing():
    def state():
        disks = [(one["name"], one["state"], one["weight"]) for one in printed(site, "disk list")]
        return disks, printed(site, "ls -r files")

    (site := Site()).start(hosts=4)
    wait(lambda: len(site.status()["chunkds"]) == 4)
    site.wait_ok()
    site.put("k")
    before, last = state(), site.servers[3].host.address
    assert printed(site, f"host remove {last} --dry-run")["host"] == last
    for line in ("add", "set chunk-1 --weight 7", "drain chunk-1", "remove chunk-1", "replace chunk-1"):
        assert printed(site, f"disk {line} --dry-run")["lines"], line
    add.apply_disk_addition = None  # the disk is registered already, so the state would not show a call
    disk = load(site.servers[3].folder / FILE_NAME).chunkd[-1]
    assert "would be part" in site.run(
        "disk", "add", "--plan", "--name", disk.name, "--remote", disk.dial or disk.listen
    )
    printed(site, "mv files/k files/moved --dry-run")
    assert printed(site, f"sync {site.file('new', 'text').parent} s3://files --plan")["changes"]
    assert state() == before
