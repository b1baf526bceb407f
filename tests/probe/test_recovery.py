"""The disasters of docs/protect/recovery.md, under writes, with the commands as the page has them and the program
prints them."""

import json
import re

import pytest

from tests.driver import NEEDED, trilith, wait
from tests.manual import runs
from tests.probe.disaster import PAGE, Operator, commands

pytestmark = pytest.mark.probe

[(_, PLAIN_UP)] = commands("One machine")


@pytest.fixture
def operator(site):
    return Operator(site)


def plan(operator, host, line):
    return json.loads(
        trilith(*operator.words(host, line), "--plan", "--json", server=operator.hosts[host], code=None).stdout
    )


def unreadable(report):
    names = {(one["bucket"], one["key"]) for one in report["unreadable_objects"]}
    assert len(names) == report["objects"] - report["readable"]
    return names


def named_recovery(text):
    return re.search(r"`(\S*trilith recover [^`]*)`", text)[1]


@NEEDED
@pytest.mark.guarantee
def test_one_machine_comes_back_from_its_data_drives(operator):
    operator.create(1, f"{PLAIN_UP} --member-dir /srv/trilith")  # only the mirrors survive
    with operator.writing():
        operator.lose_system_drives(1)
    recover, resume = commands("The system drive is lost")
    printed = named_recovery(operator.type(1, PLAIN_UP, 1))
    assert operator.words(1, printed) == operator.words(*recover)
    operator.type(*recover)
    operator.type(*resume)
    assert operator.put(1, "coded", "afterwards", 1_500_000)
    operator.compare(1, "")
    operator.hosts[1].wait_ok()


@pytest.mark.simulated
def test_members_on_the_system_drive_lose_no_write_and_no_key_with_it(operator):
    operator.create(1, f"{PLAIN_UP} --member-dir /srv/trilith")
    operator.hosts[1].run("cluster-key", "rotate")
    with operator.writing():
        operator.lose_system_drives(1)
    for line in commands("The system drive is lost"):
        operator.type(*line)
    operator.compare(1, "")


@pytest.mark.simulated
@runs(PAGE, "One machine", "The system drive is lost")
def test_the_loss_of_the_system_drive_loses_no_write(operator):
    operator.create(1, PLAIN_UP)
    with operator.writing():
        operator.lose_system_drives(1)
    for line in commands("The system drive is lost"):
        operator.type(*line)
    operator.compare(1, "")
    folders = operator.hosts[1].folder, operator.drive(1, "a"), operator.drive(1, "b")
    assert all((folder / f"meta-{slot}" / "store").is_dir() for slot, folder in enumerate(folders, 1))


@pytest.mark.simulated
@runs(PAGE, "Two of three hosts are lost")
def test_the_last_of_three_hosts_serves_and_the_others_return_only_by_join(operator):
    operator.create(3)
    with operator.writing():
        operator.hosts[1].lose()
        operator.hosts[2].lose()
    recover, invite, *joins, resume = commands("Two of three hosts are lost")
    wait(lambda: "trilith recover" in operator.type(3, "trilith status /srv/trilith", 0, 8))
    operator.type(3, "trilith down /srv/trilith")
    assert named_recovery(operator.type(3, "trilith up /srv/trilith --detach")).endswith(str(operator.hosts[3].folder))
    lost = unreadable(plan(operator, *recover))
    assert {one for one in lost if one[1].startswith("first")} == {("coded", "first-1500000")}
    report = operator.type(*recover, 8)
    assert "trilith host add --count 2" in report
    assert "ObjectsLost" in operator.type(*resume, 1)
    assert operator.hosts[3].status()["wrong_zones"] == []
    operator.compare(3, report, but=lost)

    up, advice = "trilith up /srv/trilith --detach", f"{operator.hosts[3].address} runs another cluster"
    operator.type(3, "trilith down /srv/trilith")  # without contact, the old hosts cannot know of the recovery
    for host in (1, 2):
        operator.type(host, up, 0, 5, 8)
    wait(lambda: operator.hosts[1].status()["leader"])
    operator.hosts[1].run("rm", "plain/first-1500000")
    operator.type(3, up, 0, 5, 8)
    for host in (1, 2):
        wait(operator.hosts[host].status, lambda found: not any(one["up"] for one in found["members"]))
        assert operator.hosts[host].status()["state"] == "unavailable"
        wait(operator.hosts[host].status, lambda found: advice in str(found["findings"]))
        assert operator.s3(host)("GET", "/plain/first-100").status == 503
    operator.type(2, "trilith down /srv/trilith")
    assert f"{advice}, which was recovered from this one" in operator.type(2, up, 1, 5, 8)
    assert [one["host"] for one in operator.hosts[3].status()["members"]] == [operator.hosts[3].address]
    assert sum(one["up"] for one in operator.hosts[3].status()["chunkds"]) == 2
    with operator.inviting(*invite) as join:
        assert "NewerState" in join(*joins[0], 1)
        for host, line in joins:
            join(host, f"{line} --discard-newer")
    operator.type(*resume)
    operator.hosts[1].wait_ok()
    assert operator.put(3, "coded", "afterwards", 1_500_000)
    operator.compare(1, report)
    assert operator.hosts[2].status()["protection"]["survives_host"]
    assert [one["name"] for one in operator.hosts[2].status()["chunkds"]] == [
        f"chunk-{number}" for number in range(1, 7)
    ]


@pytest.mark.simulated
@runs(PAGE, "All system drives are lost")
def test_three_hosts_come_back_without_their_system_drives(operator):
    operator.create(3)
    with operator.writing():
        operator.lose_system_drives(1, 2, 3)
    recover, invite, join_line, _, resume = (line for _, line in commands("All system drives are lost"))
    *others, newest = sorted((1, 2, 3), key=lambda host: plan(operator, host, recover)["complete_until"])
    report = operator.type(newest, recover, 8)
    with operator.inviting(newest, invite) as join:
        for host in others:
            join(host, join_line)
    operator.type(newest, resume)
    operator.compare(others[0], report)
    operator.hosts[1].wait_ok()
    assert operator.hosts[1].status()["protection"]["survives_host"]


@pytest.mark.simulated
def test_one_host_of_three_returns_with_its_disks_and_needs_no_recovery(operator):
    operator.create(3)
    with operator.writing():
        operator.lose_system_drives(1)
    before = {one["disk_id"] for one in operator.hosts[2].status()["chunkds"]}
    recover, _, (_, join_line), *_ = commands("All system drives are lost")
    replace = re.search(r"`(trilith host replace \S+)`", operator.type(*recover, 1))[1]
    with operator.inviting(2, f"{replace} --dir /srv/trilith") as join:
        join(1, join_line)
    operator.hosts[2].wait_ok()
    assert {one["disk_id"] for one in operator.hosts[3].status()["chunkds"]} == before
    operator.compare(1, "")


@pytest.mark.simulated
@runs(PAGE, "Two hosts")
def test_the_second_of_two_hosts_goes_on_alone(operator):
    operator.create(2)
    operator.hosts[1].run("check", "--repair")
    operator.hosts[1].lose()
    recover, *others = commands("Two hosts")
    report = operator.type(*recover, 8)
    for host, line in others:
        assert " ".join(operator.words(host, line)) in report
        operator.type(host, line)
    assert operator.put(2, "plain", "afterwards", 1_500_000)
    operator.compare(2, "")


@pytest.mark.simulated
@runs(PAGE, "The site is lost")
def test_a_lost_site_comes_back_from_its_backup(operator):
    operator.create(1, PLAIN_UP)
    backup, restore = commands("The site is lost")
    with operator.writing():
        before = dict(operator.written)
        operator.type(*backup)
        operator.hosts[1].lose()
    operator.written = before
    address = operator.hosts[1].address
    operator.hosts[1].readdress("10.1.0.1")
    operator.hosts[2].readdress(address)
    operator.type(*restore)
    operator.compare(2, "")


@pytest.mark.simulated
def test_a_backup_fills_in_what_the_last_drive_lacks(operator):
    operator.create(1, PLAIN_UP)
    operator.type(*commands("The site is lost")[0])
    operator.lose_system_drives(1)
    for name in "efg":  # a host sees only the mounts from before its start
        operator.drive(1, name)
    recover = "trilith recover /srv/trilith --disk /mnt/a --cluster-key-file /media/usb/cluster.key"
    report = operator.type(1, f"{recover} --backup /media/usb/backup", 8)
    assert "can be restored from the backup" in report
    for name in "efg":
        operator.type(1, f"trilith disk add /mnt/{name} --dir /srv/trilith")
    for line in re.findall(r"^    (\S*trilith (?!disk add).*)", report, re.MULTILINE):
        operator.type(1, line)
    operator.compare(1, "")
    operator.hosts[1].wait_ok()


@pytest.mark.simulated
def test_a_copy_of_the_objects_refills_restored_metadata_whose_disks_are_gone(operator):
    operator.create(1, PLAIN_UP)
    operator.type(1, "trilith backup add /media/usb/metadata --metadata-only --dir /srv/trilith")
    for bucket in ("plain", "coded"):
        operator.type(1, f"trilith sync s3://{bucket} /media/usb/{bucket} --dir /srv/trilith")
    operator.lose_system_drives(1)
    operator.written = {name: one for name, one in operator.written.items() if name[0] in ("plain", "coded")}
    operator.type(
        1,
        "trilith backup restore /media/usb/metadata /srv/trilith --cluster-key-file /media/usb/cluster.key --chunkds 4",
    )
    operator.type(1, "trilith up /srv/trilith --detach")
    for bucket in ("plain", "coded"):
        operator.type(1, f"trilith sync /media/usb/{bucket} s3://{bucket} --dir /srv/trilith")
    operator.compare(1, "")
    assert [one["up"] for one in operator.hosts[1].status()["chunkds"]] == [False] * 4 + [True] * 4
