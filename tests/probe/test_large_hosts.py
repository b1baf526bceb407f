"""A host with many disks and several API processes. The ports of 21 disks reach past the port for invitations."""

import json

import pytest

from tests.driver import NEEDED, join
from tests.probe.three_hosts import content

pytestmark = pytest.mark.probe


@pytest.mark.parametrize(
    "count", [pytest.param(21, marks=pytest.mark.simulated), pytest.param(60, marks=[NEEDED, pytest.mark.soak])]
)
def test_a_host_joins_with_many_disks_that_are_weighted_by_size_and_changes_its_api_processes(site, count):
    def apis():
        return [each["name"] for each in one.wait_ok()["services"] if (each["role"], each["state"]) == ("api", "up")]

    one, two = site.hosts(2)
    small, medium, large = one.new_drive("small", 4), one.new_drive("medium", 6), two.new_drive("large", 20)
    one.init("--address", one.address, "--apis=1", f"--disk={small.folder}", f"--disk={medium.folder}")
    one.up()
    with one.invitation("host", "add") as token:
        join(token, two, options=("--apis=2", *(f"--disk={large.folder}/{number}" for number in range(count))))
    weights = sorted(disk["weight"] for disk in json.loads(one.run("disk", "list", "--json").stdout))
    assert weights == [100, 150, *[500] * count]
    assert apis() == ["api-1", "api-3", "api-3-2"]
    assert two.http("PUT", "/objects/kept", content("kept")).status == 201

    two.down()
    two.up("--apis=3")
    assert apis() == ["api-1", "api-3", "api-3-2", "api-3-3"]
    assert two.http("GET", "/objects/kept").body == content("kept")
