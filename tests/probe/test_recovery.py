"""The disasters of docs/recovery.md, under writes, with the commands as the page has them and the program prints
them."""

import json
import re

import pytest

from tests.polling import block_until
from tests.probe import disaster
from tests.probe.disaster import commands
from tests.probe.namespaces import NEEDED, address_of, ip, name_of, trilith

pytestmark = [pytest.mark.probe, NEEDED]

[(_, ONE_MACHINE)] = commands("One machine")
PLAIN_UP = ONE_MACHINE.partition(" --member-dir")[0]


@pytest.fixture
def site():
    with disaster.site() as made:
        yield made


def plan(site, host, line):
    return json.loads(trilith(host, *site.words(host, line), "--plan", "--json", check=False).stdout)


def unreadable(report):
    names = {(one["bucket"], one["key"]) for one in report["unreadable_objects"]}
    assert len(names) == report["objects"] - report["readable"]
    return names


def named_recovery(text):
    return re.search(r"`(\S*trilith recover [^`]*)`", text)[1]


@pytest.mark.guarantee
def test_one_machine_comes_back_from_its_data_drives(site):
    site.create(1, PLAIN_UP)
    with site.writing():
        site.lose_system_drives(1)
    recover, resume = commands("The system drive is lost")
    printed = named_recovery(site.type(1, PLAIN_UP, 1))
    assert site.words(1, printed) == site.words(*recover)[:-2]
    site.typed = 0
    report = site.type(*recover)
    site.type(*resume)
    site.put(s3 := site.s3(1), "coded", "afterwards", 1_500_000)
    site.compare(s3, report)
    site.wait_ok(1)


def test_members_on_the_data_drives_lose_nothing(site):
    site.create(1, ONE_MACHINE)
    with site.writing():
        site.lose_system_drives(1)
    for line in commands("The system drive is lost"):
        site.type(*line)
    site.compare(site.s3(1), "")
    assert all((site.drive(1, name) / f"meta-{slot}" / "store").is_dir() for slot, name in enumerate("abc", 1))


@pytest.mark.long
def test_the_last_of_three_hosts_serves_and_the_others_return_only_by_join(site):
    site.create(3)
    with site.writing():
        site.lose(1)
        site.lose(2)
    recover, invite, *joins, resume = commands("Two of three hosts are lost")
    block_until(lambda: "trilith recover" in site.type(3, "trilith status /srv/trilith", 0, 8))
    site.type(3, "trilith down /srv/trilith")
    assert named_recovery(site.type(3, "trilith up /srv/trilith --detach")).endswith(str(site.folders[3]))
    lost = unreadable(plan(site, *recover))
    assert {one for one in lost if one[1].startswith("first")} == {("coded", "first-1500000")}
    site.typed = 0
    report = site.type(*recover, 8)
    assert "trilith host add --count 2" in report
    assert "ObjectsLost" in site.type(*resume, 1)
    assert site.status(3)["wrong_zones"] == []
    site.compare(s3 := site.s3(3), report, but=lost)

    for host in (1, 2):
        assert f"{address_of(3)} runs another cluster" in site.type(host, "trilith up /srv/trilith --detach", 5, 8)
    block_until(lambda: site.status(1)["leader"])
    site.run(1, "rm", "plain/first-1500000")
    assert [one["host"] for one in site.status(3)["members"]] == [address_of(3)]
    assert sum(one["up"] for one in site.status(3)["chunkds"]) == 2
    with site.inviting(*invite) as join:
        assert "HasQuorum" in join(*joins[0], 1)
        site.type(1, "trilith down /srv/trilith")
        assert "NewerState" in join(*joins[0], 1)
        for host, line in joins:
            join(host, f"{line} --discard-newer")
    site.type(*resume)
    site.wait_ok(1)
    site.put(s3, "coded", "afterwards", 1_500_000)
    site.compare(site.s3(1), report)
    assert site.status(2)["protection"]["survives_host"]
    assert [one["name"] for one in site.status(2)["chunkds"]] == [f"chunk-{number}" for number in range(1, 7)]


@pytest.mark.long
def test_three_hosts_come_back_without_their_system_drives(site):
    site.create(3)
    with site.writing():
        site.lose_system_drives(1, 2, 3)
    recover, invite, join_line, _, resume = (line for _, line in commands("All system drives are lost"))
    *others, newest = sorted((1, 2, 3), key=lambda host: plan(site, host, recover)["complete_until"])
    report = site.type(newest, recover, 8)
    with site.inviting(newest, invite) as join:
        for host in others:
            join(host, join_line)
    site.type(newest, resume)
    site.compare(site.s3(others[0]), report)
    site.wait_ok(1)
    assert site.status(1)["protection"]["survives_host"]


@pytest.mark.long
def test_one_host_of_three_returns_with_its_disks_and_needs_no_recovery(site):
    site.create(3)
    with site.writing():
        site.lose_system_drives(1)
    before = {one["disk_id"] for one in site.status(2)["chunkds"]}
    recover, _, (_, join_line), *_ = commands("All system drives are lost")
    replace = re.search(r"`(trilith host replace \S+)`", site.type(*recover, 1))[1]
    with site.inviting(2, f"{replace} --dir /srv/trilith") as join:
        join(1, join_line)
    site.wait_ok(2)
    assert {one["disk_id"] for one in site.status(3)["chunkds"]} == before
    site.compare(site.s3(1), "")


@pytest.mark.long
def test_the_second_of_two_hosts_goes_on_alone(site):
    site.create(2)
    site.run(1, "check", "--repair")
    site.lose(1)
    recover, *others = commands("Two hosts")
    report = site.type(*recover, 8)
    for host, line in others:
        assert " ".join(site.words(host, line)) in report
        site.type(host, line)
    site.put(s3 := site.s3(2), "plain", "afterwards", 1_500_000)
    site.compare(s3, "")


@pytest.mark.long
def test_a_lost_site_comes_back_from_its_backup(site):
    site.create(1, PLAIN_UP)
    backup, restore = commands("The site is lost")
    with site.writing():
        before = dict(site.written)
        site.type(*backup)
        site.lose(1)
    site.written, site.typed = before, 0
    ip("-n", name_of(1), "address", "flush", "dev", "lan")
    ip("-n", name_of(2), "address", "add", f"{address_of(1)}/24", "dev", "lan")
    ip("-n", name_of(disaster.CLIENT), "neighbour", "flush", "all")
    site.type(*restore)
    site.compare(site.s3(1), "")


@pytest.mark.long
def test_a_backup_fills_in_what_the_last_drive_lacks(site):
    site.create(1, PLAIN_UP)
    site.type(*commands("The site is lost")[0])
    site.lose_system_drives(1)
    for name in "efg":  # a host sees only the mounts from before its start
        site.drive(1, name)
    recover = "trilith recover /srv/trilith --disk /mnt/a --cluster-key-file /media/usb/cluster.key"
    report = site.type(1, f"{recover} --backup /media/usb/backup", 8)
    assert "can be filled in from the backup" in report
    for name in "efg":
        site.type(1, f"trilith disk add /mnt/{name} --dir /srv/trilith")
    for line in re.findall(r"^    (\S*trilith (?!disk add).*)", report, re.MULTILINE):
        site.type(1, line)
    site.compare(site.s3(1), "")
    site.wait_ok(1)


def test_a_copy_of_the_objects_refills_restored_metadata_whose_disks_are_gone(site):
    site.create(1, PLAIN_UP)
    site.type(1, "trilith backup add /media/usb/metadata --dir /srv/trilith")
    for bucket in ("plain", "coded"):
        site.type(1, f"trilith sync s3://{bucket} /media/usb/{bucket} --dir /srv/trilith")
    site.lose_system_drives(1)
    site.written, site.typed = {name: one for name, one in site.written.items() if name[0] in ("plain", "coded")}, 0
    site.type(
        1,
        "trilith backup restore /media/usb/metadata /srv/trilith --cluster-key-file /media/usb/cluster.key --chunkds 4",
    )
    site.type(1, "trilith up /srv/trilith --detach")
    for bucket in ("plain", "coded"):
        site.type(1, f"trilith sync /media/usb/{bucket} s3://{bucket} --dir /srv/trilith")
    site.compare(site.s3(1), "")
    assert [one["up"] for one in site.status(1)["chunkds"]] == [False] * 4 + [True] * 4
