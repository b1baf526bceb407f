"""The terminal sessions of the pages on operation, backups, a second site and moving data, as they are printed."""

import re
from pathlib import Path

import pytest

from cluster.ports import free_loopback_ports
from tests.clients.environments import program
from tests.migration.stores import ROOT, VARIABLES, Service, Store
from tests.polling import block_until
from tests.probe.transcripts import Step, Terminal, steps
from tests.seeded import random_bytes

pytestmark = pytest.mark.probe

CAT = random_bytes(2_700_000)
KEY = "/photos/2026/cat.jpg"
START = Step("", "trilith server /data", "...\nTrilith is ready.\n")


class Machine(Terminal):
    """A terminal whose `/data` is its own folder, and whose server listens on a free port of the loopback address."""

    def __init__(self, folder, replace=None):
        [port], self.data = free_loopback_ports(1), folder / "data"
        self.store = Store(f"http://127.0.0.1:{port}")
        confirmed = {
            f"{command} --dir /data": f"{command} --yes --dir {self.data}" for command in ("promote", "resume")
        }
        variables = VARIABLES | {"MINIO_ADDRESS": f"127.0.0.1:{port}", "TRILITH_DIR": str(self.data)}
        variables["XDG_STATE_HOME"] = str(folder / "state")
        super().__init__(folder, {"/data": self.data, **confirmed, **(replace or {})}, env=variables)
        (folder / "password.txt").write_text(ROOT[1])


def put_cat(store):
    store.must("PUT", "/photos")
    store.must("PUT", KEY, body=CAT)


def has_cat(store):
    return store.must("GET", KEY).body == CAT


def minio(folder):
    return Service([program("minio")], [folder], VARIABLES)


def test_operate(folder):
    page = "docs/run/operate.md"
    with Machine(folder) as machine:
        text = (Path(__file__).parents[2] / page).read_text()
        (folder / "site.toml").write_text(re.search("```toml\n(.*?)```", text, re.DOTALL)[1])
        machine.type(START)
        machine.follow(page)


def test_a_backup_is_restored_on_an_empty_machine(folder):
    page, backup = "docs/protect/backup.md", {"/mnt/backup": folder / "backup"}
    with Machine(folder / "old", backup | {"/srv/trial": folder / "trial"}) as old:
        old.callback(old.run, f"trilith down {folder / 'trial'}")
        old.type(START)
        put_cat(old.store)
        for step in steps(page):
            if "/mnt/drive" not in step.command:
                old.type(step)
    assert (folder / "old/pictures/cat.jpg").read_bytes() == CAT
    drives = {"/mnt/drive": folder / "drive", "resume --dir": "resume --yes --dir"}
    with Machine(folder / "new", backup | drives) as new:
        new.follow(page, "Restore everything")
        assert has_cat(new.store)


def test_a_standby_is_promoted_and_the_primary_takes_over_again(folder):
    page = "docs/protect/second-site.md"

    def add_standby(primary, standby, add, start):
        _, printed = primary.run(add.command.replace("/data", str(primary.data)))
        standby.replace["TOKEN"] = re.search(r"trilith-standby-\S+", printed)[0]
        standby.type(start)
        block_until(lambda: primary.run("trilith standby list")[1], lambda shown: "current" in shown)

    with Machine(folder / "first") as first, Machine(folder / "second") as second:
        first.type(START)
        put_cat(first.store)
        add, start, status = steps(page, "Standby")
        add_standby(first, second, add, start)
        first.type(status)
        second.follow(page, "Promote the standby")
        assert first.store.send("GET", KEY).status == 503
        second.store.must("PUT", "/photos/later", body=b"at the second site")

        add_standby(second, first, *steps(page, "Fail back"))
        for step in steps(page, "Promote the standby")[1:]:
            first.type(step)
        assert has_cat(first.store)
        assert first.store.must("GET", "/photos/later").body == b"at the second site"


@pytest.mark.clients
def test_a_server_takes_over_from_minio(folder):
    with Machine(folder) as machine:
        plan, start = steps("docs/move/minio.md")
        with minio(machine.data) as old:
            put_cat(old.ready())
            machine.type(plan)
        machine.type(start)
        assert has_cat(machine.store)


@pytest.mark.clients
def test_a_running_store_is_imported_and_exported(folder):
    with minio(folder / "source") as source, minio(folder / "target") as target:
        put_cat(source.ready())
        replace = {"http://minio:9000": source.store.url, "https://other.example.com": target.ready().url}
        replace |= {"=ACCESS_KEY": f"={ROOT[0]}", "=SECRET_KEY": f"={ROOT[1]}", "=admin": f"={ROOT[0]}"}
        with Machine(folder / "home", replace | {"mc admin": f"{program('mc')} admin"}) as machine:
            machine.run(f"export MC_HOST_OLD={source.store.url.replace('//', f'//{ROOT[0]}:{ROOT[1]}@')}")
            machine.type(START)
            machine.follow("docs/move/import-export.md")
            assert has_cat(machine.store)
        assert has_cat(target.store)
