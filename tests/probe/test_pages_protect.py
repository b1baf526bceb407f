"""The terminal sessions of the pages on operation, backups, a second site and moving data, as they are printed."""

import re
from pathlib import Path

import pytest

from cluster.ports import free_loopback_ports
from tests.clients.environments import program
from tests.manual import Step, file_of, runs, steps
from tests.migration.stores import ENCODING, ROOT, VARIABLES, Service, Store
from tests.polling import block_until
from tests.probe.transcripts import Terminal, on_cluster, printed_key
from tests.seeded import random_bytes

pytestmark = pytest.mark.probe

CAT = random_bytes(2_700_000)
KEY = "/photos/2026/cat.jpg"
START = Step("trilith server /data")
OPERATE, BACKUP, SECOND_SITE = "docs/run/operate.md", "docs/protect/backup.md", "docs/protect/second-site.md"
MINIO, IMPORT = "docs/move/minio.md", "docs/move/import-export.md"
FREE_PORTS = "--port 0 --admin-port 0"


class Machine(Terminal):
    """A terminal whose `/data` is its own folder, and whose server listens on a free port of the loopback address."""

    def __init__(self, folder, replace=None):
        [port], self.data = free_loopback_ports(1), folder / "data"
        self.store = Store(f"http://127.0.0.1:{port}")
        variables = VARIABLES | {"MINIO_ADDRESS": f"127.0.0.1:{port}", "TRILITH_DIR": str(self.data)}
        variables["XDG_STATE_HOME"] = str(folder / "state")
        super().__init__(folder, {"/data": self.data, **(replace or {})}, env=variables)
        (folder / "password.txt").write_text(ROOT[1])


def put_cat(store):
    store.must("PUT", "/photos")
    store.must("PUT", KEY, body=CAT)


def has_cat(store):
    return store.must("GET", KEY).body == CAT


def minio(folder):
    return Service([program("minio")], [folder], VARIABLES)


ON_A_SERVER = ("Status", "Alerts", "Prometheus and Grafana", "Configuration as code", "The clock")


@runs(OPERATE, *ON_A_SERVER, "trilith backup", "trilith level")
def test_operate(folder, webhook):
    with Machine(folder, {"https://chat.example.com/hooks/ID": webhook.url}) as machine:
        (folder / "site.toml").write_text(file_of(OPERATE, "toml"))
        machine.type(START)
        machine.follow(OPERATE, *ON_A_SERVER, "trilith backup", "trilith level")
    assert webhook.bodies


WHILE_SERVING = ("Back up and restore", "Restore objects", "Practice a restore")


@runs(BACKUP, *WHILE_SERVING, "Restore everything")
def test_a_backup_is_restored_on_an_empty_machine(folder):
    replace = {"/mnt": folder / "mnt", "/srv": folder / "srv", "/mnt/c": f"{folder}/mnt/c {FREE_PORTS}"}
    with Machine(folder / "old", replace) as old:
        old.callback(old.run, f"trilith down {folder}/srv/trial")
        old.type(START)
        old.prepare("mkdir /mnt /srv")
        put_cat(old.store)
        old.follow(BACKUP, *WHILE_SERVING)
    assert (folder / "old/pictures/cat.jpg").read_bytes() == CAT
    with Machine(folder / "new", replace) as new:
        new.callback(new.run, f"trilith down {folder}/srv/new")
        new.answer = f"{ROOT[1]}\ny"
        new.follow(BACKUP, "Restore everything")
        assert has_cat(new.store)
        new.prepare("trilith cat photos/2026/cat.jpg --dir /srv/new | cmp - ../old/pictures/cat.jpg")


@runs(BACKUP, "Back up only the metadata")
def test_a_cluster_is_rolled_back_to_its_saved_metadata(folder):
    replace = {"OLD": "old", "NEW": "new", "--detach": f"--detach {FREE_PORTS}"}
    with Terminal(
        folder, replace, env={"TRILITH_DIR": "old", "TRILITH_BACKUP_PASSWORD": "a long password"}
    ) as terminal:
        terminal.callback(terminal.run, "trilith down old; trilith down new")
        terminal.prepare("trilith up --detach", "trilith backup password")
        terminal.prepare("seq 99999 > numbers", "trilith put numbers default/kept")
        save, down, restore, adopt, *others = steps(BACKUP, "Back up only the metadata")
        terminal.type(save)
        terminal.prepare("trilith put numbers default/later")
        terminal.type(down)
        terminal.type(restore)
        for number in (1, 2, 3):
            terminal.replace["chunk-1"] = f"chunk-{number}"
            terminal.type(adopt)
        for step in others:
            terminal.type(step)
        terminal.prepare("trilith cat default/kept --dir new | cmp - numbers")
        assert "later" not in terminal.prepare("trilith ls default --dir new")


@pytest.mark.clients
@runs(BACKUP, "Copy objects as ordinary files")
def test_objects_are_copied_as_files_and_by_restic_and_rclone(folder):
    backup = folder / "backup"
    with on_cluster(folder) as terminal:
        (folder / "cat ü.jpg").write_bytes(CAT)
        terminal.replace |= {"ID=...": "ID=$AWS_ACCESS_KEY_ID", "KEY=...": "KEY=$AWS_SECRET_ACCESS_KEY"}
        terminal.replace["/mnt/backup"] = backup
        terminal.prepare("trilith bucket add photos", "trilith put cat*.jpg photos/2026/", "unset TRILITH_DIR")
        terminal.prepare("mkdir backup && echo of the test > backup/password")
        terminal.prepare("export RCLONE_CONFIG_OTHER_TYPE=alias RCLONE_CONFIG_OTHER_REMOTE=~/other")
        terminal.follow(BACKUP, "Copy objects as ordinary files")
    for copy in (backup, Path(f"{backup}/restored{backup}"), folder / "other"):
        assert (copy / "photos/2026/cat ü.jpg").read_bytes() == CAT


@runs(SECOND_SITE, "Bucket replication", "Verify the replicas")
@runs(BACKUP, "Back up to a bucket")
def test_another_site_gets_the_replicas_of_a_bucket_and_a_backup(folder):
    with on_cluster(folder) as second, Machine(folder / "first") as first:
        (folder / "replicas.json").write_text(file_of(SECOND_SITE, "json"))
        url = second.prepare("echo -n $AWS_ENDPOINT_URL")
        first.replace |= {"https://s3.second.example:9000": url, "https://s3.second.example": url}
        first.type(START)
        put_cat(first.store)

        def use_key(printed):
            first.replace["ACCESS_KEY"], secret = printed_key(printed)
            (folder / "first/secret.txt").write_text(f"{secret}\n")

        use_key("".join(map(second.type, steps(SECOND_SITE, "trilith bucket add"))))
        first.follow(SECOND_SITE, "trilith target add second", "Verify the replicas")
        second.prepare("trilith get photos/2026/cat.jpg replica")

        second.prepare("trilith bucket add vault")
        use_key(second.prepare("trilith user add saver --bucket vault --permissions list,read,write,delete"))
        first.follow(BACKUP, "Back up to a bucket")
        second.prepare(f"trilith backup get {url}/vault photos/2026/ pictures --password-file first/password.txt")
    assert (folder / "replica").read_bytes() == (folder / "pictures/cat.jpg").read_bytes() == CAT


@runs(SECOND_SITE, "Standby", "Promote the standby", "If the primary is lost", "Fail back")
def test_a_standby_is_promoted_and_the_primary_takes_over_again(folder):
    page = SECOND_SITE

    def add_standby(primary, standby, add, start):
        printed = primary.type(add)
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

        add_standby(first, second, add, start)
        first.stop_server()
        second.follow(page, "If the primary is lost")
        assert has_cat(second.store)


@pytest.mark.clients
@runs(MINIO, "trilith import", "trilith server")
def test_a_server_takes_over_from_minio(folder):
    with Machine(folder) as machine:
        plan, start = steps(MINIO, "trilith import", "trilith server")
        with minio(machine.data) as old:
            put_cat(old.ready())
            machine.type(plan)
        machine.type(start)
        assert has_cat(machine.store)


OVER_THE_NETWORK = ("Import from a running store", "Export", "What an export deletes")


@pytest.mark.clients
@runs(IMPORT, *OVER_THE_NETWORK)
def test_a_running_store_is_imported_and_exported(folder):
    with minio(folder / "source") as source, minio(folder / "target") as target:
        put_cat(source.ready())
        replace = {"http://minio:9000": source.store.url, "https://other.example.com": target.ready().url}
        replace |= {"=ACCESS_KEY": f"={ROOT[0]}", "=SECRET_KEY": f"={ROOT[1]}", "=admin": f"={ROOT[0]}"}
        with Machine(folder / "home", replace | {"mc admin": f"{program('mc')} admin"}) as machine:
            machine.run(f"export MC_HOST_OLD={source.store.url.replace('//', f'//{ROOT[0]}:{ROOT[1]}@')}")
            machine.type(START)
            machine.follow(IMPORT, *OVER_THE_NETWORK)
            assert has_cat(machine.store)
        assert has_cat(target.store)


@pytest.mark.clients
@runs(IMPORT, "Import from MinIO's drives")
def test_the_drives_of_a_stopped_minio_are_imported(folder):
    with Service([program("minio")], [f"{folder}/drive{{1...4}}"], VARIABLES | ENCODING) as old:
        put_cat(old.ready())
    replace = {f"{name}=...": f"{name}={value}" for name, value in (VARIABLES | ENCODING).items()}
    with Machine(folder / "home", replace | {"/mnt": folder}) as machine:
        machine.type(START)
        machine.follow(IMPORT, "Import from MinIO's drives")
        assert has_cat(machine.store)
