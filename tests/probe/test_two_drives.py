"""A server on two drives loses nothing with either drive, and needs no recovery command."""

import itertools
import json
import shutil
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from functools import partial
from http.client import HTTPException
from random import Random
from threading import Event

import pytest

from cluster.limits import MIB
from metaraft.mirror.reader import find_mirrors
from tests.driver import trilith
from tests.polling import block_until
from tests.probe.mounted_drives import Drives
from tests.probe.servers import Server, contents, refusal

pytestmark = pytest.mark.probe

OBJECTS, LATER = contents(1), {"later": b"written after the loss"}
DEATHS, DEATHS_PER_TEST, CLIENTS = 50, 10, 4


def filled(folder):
    """Create a server with the objects. Return the folder of its member, and that of its mirror."""
    folders = folder / "a", folder / "b"
    with Server(*folders, new=True) as server:
        server.put(OBJECTS)
        server.wait_ok()
    return sorted(folders, key=lambda one: not (one / "meta-1").exists())


def unplug(folder):
    return folder.rename(folder.with_name(f"unplugged-{folder.name}"))


def plug(folder):
    shutil.rmtree(folder, ignore_errors=True)
    folder.with_name(f"unplugged-{folder.name}").rename(folder)


def assert_serves_only_reads(server, objects=OBJECTS):
    server.wait_whole(objects)
    block_until(lambda: "Clients can only read" in server.findings(), logs=server.findings)
    for method in ("PUT", "DELETE"):
        assert server.http.s3(method, "/files/inline-0").status == 503
    assert not server.lacks(objects)


def assert_is_whole(server, folders, objects):
    server.wait_ok()
    assert not server.lacks(objects)
    assert sum((one / "meta-1").exists() for one in folders) == 1


@pytest.mark.simulated
@pytest.mark.parametrize("order", [(0, 1), (1, 0), (0, 1, 0)])
def test_the_drives_take_turns_alone_and_never_fork(folder, order):
    folders = filled(folder)
    for missing in order:
        unplug(folders[missing])
        with Server(*folders) as server:
            assert_serves_only_reads(server)
        plug(folders[missing])
    with Server(*folders) as server:
        server.put(LATER)
        assert_is_whole(server, folders, OBJECTS | LATER)
    for missing in folders:
        unplug(missing)
        with Server(*folders) as server:
            assert_serves_only_reads(server, OBJECTS | LATER)
        plug(missing)


@pytest.mark.simulated
@pytest.mark.parametrize("missing", [0, 1])
def test_writes_resume_when_the_drive_returns_to_a_running_server(folder, missing):
    folders = filled(folder)
    unplug(folders[missing])
    with Server(*folders) as server:
        assert_serves_only_reads(server)
        plug(folders[missing])
        server.put(LATER)
        assert find_mirrors(next(folders[0].glob("chunk-*"))) or missing, "a write was accepted with one copy"
        assert_is_whole(server, folders, OBJECTS | LATER)
    assert (folders[1 - missing] / "meta-1").exists()


@pytest.mark.simulated
def test_a_server_on_the_old_member_moves_to_the_drive_that_has_replaced_it(folder):
    folders = filled(folder)
    unplug(folders[0])
    with Server(*folders) as server:
        server.wait_whole(OBJECTS)
    plug(folders[0]), unplug(folders[1])
    with Server(*folders) as server:
        assert_serves_only_reads(server)
        plug(folders[1])
        server.put(LATER)
        assert_is_whole(server, folders, OBJECTS | LATER)
    assert (folders[1] / "meta-1").exists()


@pytest.mark.simulated
@pytest.mark.parametrize("lost", [0, 1])
def test_a_replaced_drive_that_returns_never_leads(folder, lost):
    folders = filled(folder)
    unplug(folders[lost])
    folders[lost].mkdir()
    with Server(*folders) as server:
        server.put(LATER)
        assert_is_whole(server, folders, OBJECTS | LATER)
    plug(folders[lost])
    with Server(*folders) as server:
        server.wait_whole(OBJECTS | LATER)
        server.put(contents(2))
        assert_is_whole(server, folders, OBJECTS | LATER)


@pytest.mark.simulated
@pytest.mark.parametrize("is_running", [True, False])
def test_a_failover_from_a_mirror_that_has_lost_writes_spares_the_old_member(folder, is_running):
    folders = filled(folder)
    [base] = folders[1].glob("chunk-*/mirrors/*/base")
    earlier = base.read_bytes()
    with Server(*folders) as server:
        server.put(LATER)
    base.write_bytes(earlier)
    unplug(folders[0])
    with Server(*folders) as server:
        server.wait_whole(OBJECTS)
        if is_running:
            plug(folders[0])
            block_until(lambda: b"has lost writes" in server.http.s3("GET", "/files/later").body)
    if not is_running:
        plug(folders[0])
    assert f"move the content of {folders[1]} away" in refusal(*folders)
    unplug(folders[1])
    folders[1].mkdir()
    with Server(*folders) as server:
        assert_is_whole(server, folders, OBJECTS | LATER)


@pytest.mark.simulated
@pytest.mark.parametrize(("lost", "is_given"), [(0, True), (1, True), (0, False), (1, False)])
def test_the_other_drive_accepts_writes_once_the_lost_one_is_removed(folder, lost, is_given):
    folders = filled(folder)
    unplug(folders[lost])
    with Server(*folders if is_given else [folders[1 - lost]]) as server:
        assert_serves_only_reads(server)
        trilith("backup", "add", folder / "saved", "--full", "--dir", folders[1 - lost])
        trilith("disk", "remove", folders[lost], "--yes", "--dir", folders[1 - lost])
        server.put(contents(2))
        assert not server.lacks(contents(2))


@pytest.mark.simulated
@pytest.mark.parametrize("lost", [0, 1])
def test_a_scheduled_backup_runs_without_one_of_the_drives(folder, lost):
    def runs():
        return sorted((folder / "saved").glob("*/runs/*[0-9a-f]"))

    folders = filled(folder)
    with Server(*folders) as server:
        trilith("backup", "add", folder / "saved", "--every=2m", "--dir", folders[0])
        server.put(LATER)
    unplug(folders[lost])
    with Server(*folders) as server:
        assert_serves_only_reads(server)
        block_until(lambda: len(runs()) == 2, timeout_s=300, logs=server.findings)
    with Server(*folders) as server:
        time.sleep(30)
        assert len(runs()) == 2, "a restart has repeated the run"
        block_until(lambda: len(runs()) == 3, timeout_s=300, logs=server.findings)


@pytest.mark.simulated
def test_a_failover_pauses_nothing_but_a_copy_of_the_mirror_allows_none(folder):
    folders = filled(folder)
    shutil.copytree(folders[1], copy := folder / "copy")
    assert "trilith recover" in refusal(copy)
    shutil.rmtree(folders[0])
    folders[0].mkdir()
    with Server(*folders) as server:
        assert_is_whole(server, folders, OBJECTS)
        assert "no change was lost" in server.findings()
        assert "paused" not in json.dumps(server.status()["findings"])


@pytest.mark.simulated
@pytest.mark.parametrize("is_member_first", [True, False])
def test_a_copy_that_the_server_has_overtaken_in_the_mirror_starts(folder, is_member_first):
    folders, copies = filled(folder), [folder / "copy-a", folder / "copy-b"]
    copy = partial(shutil.copytree, symlinks=True, ignore=shutil.ignore_patterns("*.sock", "*.new"))
    with Server(*folders) as server:
        server.put(LATER)
        [mirror] = find_mirrors(next(folders[1].glob("chunk-*")))
        start = mirror.locate_log()[1] + mirror.read_last_record()[1].end
        if is_member_first:
            copy(folders[0], copies[0])
        server.put({f"small-{number}": 600 * b"x" for number in range(5)})
        copy(folders[1], copies[1])
        if not is_member_first:
            copy(folders[0], copies[0])
    with (copies[1] / mirror.base_file.relative_to(folders[1])).open("r+b") as file:
        file.seek(start)
        file.write(bytes(512 - start % 512))  # the tool has read this block before the writes
    with Server(*copies) as server:
        server.wait_whole(OBJECTS | LATER)
        server.put(contents(2))


@pytest.mark.simulated
def test_an_idle_server_syncs_neither_drive(site):
    site.start(drives=2)
    site.put("key")
    time.sleep(360)  # the chunk daemons store their progress once more
    assert "either drive" in " ".join(site.status()["protection"]["summary"])
    syncs = []
    for drive in site.servers[0].drives:
        drive.wait_for_sync = partial(syncs.append, drive.folder)
    time.sleep(200)
    assert not syncs
    site.put("key", size=100)
    assert len({*syncs}) == 2


class Load:
    """Clients that write, overwrite and delete their own keys, and read each other's.

    A body begins with the number of its write. `floors` has the last write of each key that was acknowledged or read.
    """

    def __init__(self):
        self.floors, self.bodies, self.acknowledged = {}, {}, 0
        self._numbers = itertools.count(1)

    def run(self, http, client, random, stop):
        while not stop.is_set():
            with suppress(OSError, HTTPException):
                if random.random() < 0.25 and self.floors:
                    self.read(http, random.choice([*self.floors]))
                else:
                    self._write(http, f"{client}-{random.randrange(40)}", random, stop)

    def _write(self, http, key, random, stop):
        number = next(self._numbers)
        size = random.choice((0, 100, 100, 3000, 20_000))
        body = self.bodies[key, number] = size and b"%12d" % number + random.randbytes(size)
        if http.s3("PUT" if body else "DELETE", f"/files/{key}", body or b"").status < 300:
            self.floors[key] = max(number, self.floors.get(key, 0))
            self.acknowledged += 1
        else:
            stop.wait(0.1)

    def read(self, http, key):
        """Return whether the server has answered. The answer must not be older than the key's floor."""
        floor, reply = self.floors[key], http.s3("GET", f"/files/{key}")
        if reply.status == 200:
            number = int(reply.body[:12])
            assert number >= floor, f"{key} has lost write {floor}"
            assert reply.body == self.bodies[key, number]
            self.floors[key] = max(number, self.floors[key])
        elif reply.status == 404:
            deletes = [n for (name, n), body in [*self.bodies.items()] if name == key and not body]
            assert max(deletes, default=0) >= floor, f"{key} has lost write {floor}"
        return reply.status in (200, 404)

    def verify(self, http):
        for key in [*self.floors]:
            block_until(lambda: self.read(http, key), retried=(OSError, HTTPException))  # noqa: B023


@pytest.mark.long
@pytest.mark.parametrize("seed", range(DEATHS // DEATHS_PER_TEST))
def test_either_drive_dies_at_random_moments_under_load(folder, seed):
    """The dead drive is replaced or repaired, while the server runs or after a crash of the machine."""
    random, load = Random(seed), Load()
    with Drives(folder) as drives, ExitStack() as running:
        folders = [drives.mount(name, "ext4", 512 * MIB) for name in "ab"]
        server = running.enter_context(Server(*folders, enter=drives.enter, new=True))
        for death in range(DEATHS_PER_TEST):
            server.wait_ok()
            has_member = bool((seed + death) % 2)
            [dead] = [one for one in folders if drives.seen(one / "meta-1").exists() == has_member]
            stop, enough = Event(), load.acknowledged + random.randrange(20, 200)
            with ThreadPoolExecutor(CLIENTS) as pool, ExitStack() as stopping:
                stopping.callback(stop.set)
                clients = [pool.submit(load.run, server.http, n, Random(random.random()), stop) for n in range(CLIENTS)]
                block_until(lambda: load.acknowledged >= enough or any(one.done() for one in clients))  # noqa: B023
                time.sleep(random.random() / 20)
                drives.cut_power(dead)
                time.sleep(random.random())
                if crashes := random.random() < 0.5:
                    drives.cut_power(*{*folders} - {dead})
                    server.kill()
            for one in clients:
                one.result()
            if crashes:
                running.close()
                drives.swap(*{*folders} - {dead}, is_empty=False)
            else:
                load.verify(server.http)
                block_until(lambda: "Unmount it" in server.findings(), logs=server.findings)  # noqa: B023
            drives.swap(dead, is_empty=random.random() < 0.6)
            if crashes:
                server = running.enter_context(Server(*folders, enter=drives.enter))
            load.verify(server.http)
        server.wait_ok()
        load.verify(server.http)
        assert "either drive" in " ".join(server.status()["protection"]["summary"])
