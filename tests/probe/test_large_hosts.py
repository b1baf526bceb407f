"""A host with many disks and several API processes. Each host is a network namespace."""

import json
import subprocess
from contextlib import ExitStack

import pytest

from tests.patience import be_patient
from tests.probe.hosts import Hosts
from tests.probe.namespaces import NEEDED, address_of, command_line, connected_hosts, trilith
from tests.probe.three_hosts import content, request

pytestmark = [pytest.mark.probe, pytest.mark.long, NEEDED]


def test_a_host_joins_with_60_disks_that_are_weighted_by_size_and_changes_its_api_processes(folder):
    def drive(gib):
        (made := folder / f"drive-{gib}").mkdir(parents=True)
        subprocess.run(["mount", "-t", "tmpfs", "-o", f"size={gib}g", "drive", made], check=True)
        stack.callback(subprocess.run, ["umount", "--lazy", made], check=True)
        return made

    def apis():
        hosts.wait_ok(1)
        return [one["name"] for one in hosts.status(1)["services"] if one["role"] == "api" and one["state"] == "up"]

    with connected_hosts(2), ExitStack() as stack:
        hosts, small, medium, large = Hosts(folder), drive(4), drive(6), drive(20)
        first, second = str(hosts.folders[1]), str(hosts.folders[2])
        stack.callback(trilith, 1, "down", first, check=False)
        stack.callback(trilith, 2, "down", second, check=False)
        trilith(1, "init", first, "--address", address_of(1), "--apis=1", f"--disk={small}", f"--disk={medium}")
        be_patient(hosts.folders[1])
        trilith(1, "up", first, "--detach")
        with hosts.invitation() as token:
            disks = [f"--disk={large}/{number}" for number in range(60)]
            subprocess.run(command_line(2, "join", token, second, "--apis=2", *disks), check=True, timeout=900)
        weights = sorted(disk["weight"] for disk in json.loads(hosts.run(1, "disk", "list", "--json")))
        assert weights == [100, 150, *[500] * 60]
        assert apis() == ["api-1", "api-3", "api-3-2"]
        assert request(hosts, 2, "PUT", "kept").status == 201

        trilith(2, "down", second)
        trilith(2, "up", second, "--detach", "--apis=3")
        assert apis() == ["api-1", "api-3", "api-3-2", "api-3-3"]
        assert request(hosts, 2, "GET", "kept").body == content("kept")
