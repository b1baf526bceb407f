"""A disk of a `server` is drained, kept and removed by its name, as the console does it."""

import time

import pytest

from cluster.limits import MIB
from tests.driver import Site, wait
from tests.driver.drives import assert_has, restart_with, schemes

pytestmark = [pytest.mark.probe, pytest.mark.simulated]


def disks(site):
    return {one["name"]: one for one in site.status().get("chunkds", ())}


def disk_beside_a_member(site):
    """Return the name of a disk whose drive also has a member, and that drive."""
    drive = next(one for one in site.servers[0].drives[1:] if any(one.folder.glob("meta-*/")))
    return next(drive.folder.glob("chunk-*/")).name, drive


@pytest.mark.parametrize("way", ["api", "drain and api", "command"])
def test_a_disk_leaves_with_the_member_on_its_drive(way):
    (site := Site()).start(drives=4)
    if way == "drain and api":
        site.run("bucket", "remove", "files")
        site.run("bucket", "add", "files", "--copies=3")
    objects, (name, drive) = {"large": site.put("large", 2 * MIB)}, disk_beside_a_member(site)
    assert disks(site)[name]["leaves_with_folder"]
    drain = site.operator("POST", f"/disks/{name}/drain", {"plan": way != "drain and api"}).json
    if way == "drain and api":
        wait(lambda: disks(site)[name]["draining"] == 0)
    else:
        assert schemes(site, "files") == ["2+2"]
        assert f"trilith disk remove {name}" in drain["risk"]["advice"]
    if way == "command":
        assert "is taken out of the server" in site.run("disk", "remove", name)
    else:
        plan = site.operator("POST", f"/disks/{name}/remove", {"plan": True}).json["lines"]
        assert plan[1:] == site.run("disk", "remove", drive.folder, "--plan").stdout.splitlines()
        for _ in range(2):
            assert (
                "is being removed" in site.operator("POST", f"/disks/{name}/remove", {"plan": False}).json["lines"][0]
            )
        assert "would drain it again" in site.operator("POST", f"/disks/{name}/drain", {"cancel": True}).json["message"]
    wait(lambda: site.status()["state"] == "ok" and name not in disks(site))
    drive.erase()
    restart_with(site, [one for one in site.servers[0].drives if one != drive])
    site.wait_ok()
    assert [one["up"] for one in site.status()["members"]] == [True] * 3
    assert_has(site, objects)


def test_the_count_of_a_slow_drain_falls_and_keeping_the_disk_says_what_moves_back():
    (site := Site()).start("--members=1", command="up", drives=4, limits={"repair_bytes_per_s": 30_000})
    site.run("bucket", "set", "files", "--copies=3")
    for number in range(200):
        site.put(f"k{number}")
    time.sleep(5)
    site.run("disk", "drain", "chunk-4")
    counts = [wait(lambda: disks(site)["chunk-4"]["draining"])]
    while counts[-1]:
        time.sleep(1)
        counts.append(disks(site)["chunk-4"]["draining"])
    assert counts == sorted(counts, reverse=True)
    assert len({*counts}) >= 5, {*counts}
    assert f"{counts[0]} replicas" in site.run("disk", "drain", "chunk-4", "--cancel", "--plan")
