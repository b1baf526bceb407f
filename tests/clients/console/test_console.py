"""Chromium walks through the console of a cluster: runs `walk.py` in its own environment.

TRILITH_CONSOLE_OBJECTS sets the size of the large bucket in the soak.
"""

import os
import subprocess
import sys
from pathlib import Path

import pytest
import trio

from chaos.bench.listings import create_filled_bucket
from chaos.harness.local_cluster import BACKUP_PASSWORD_ENV
from chaos.harness.processes import ClusterProcesses
from tests.api.host.backup.site import running_site
from tests.api.served_cluster import served
from tests.clients.console.steering import webhook
from tests.clients.environments import environment
from tests.driver import NEEDED, TRILITH, Http, Site
from tests.driver.real import Drive
from tests.folders import short_folder
from tests.long_timeouts import init_cluster, use_long_timeouts
from tests.polling import block_until

HERE = Path(__file__).parent

OBJECTS = int(os.environ.get("TRILITH_CONSOLE_OBJECTS", "100000"))


def cause_events(roles: ClusterProcesses) -> None:
    """Stop a chunk daemon until the API has recorded an event."""
    http = Http(roles.access(operator=True))
    roles.stop("chunk-2")
    block_until(lambda: b'kind="node_down",process="api-1"} 0.0' not in http("GET", "/metrics").body)
    roles.restart_or_resume_processes()


@pytest.mark.clients
@pytest.mark.parametrize("objects", [12_000, pytest.param(OBJECTS, marks=pytest.mark.soak)])
def test_a_browser_walks_through_all_pages_of_the_console(objects: int) -> None:
    """The console sorts 10,000 names at first, so each size is above that."""
    python = environment("console", HERE / "requirements.txt")
    with short_folder() as folder, ClusterProcesses(init_cluster(folder / "c")) as roles:
        access = roles.access()
        trio.run(create_filled_bucket, roles.config, "large", objects, 1)
        cause_events(roles)
        add_archive = ["class", "add", "GLACIER", "--archive", "--dir", roles.folder]
        subprocess.run([sys.executable, "-P", "-m", "api.cli.main", *add_archive], check=True)
        keys = {"AWS_ACCESS_KEY_ID": access.access_key, "AWS_SECRET_ACCESS_KEY": access.secret_key}
        done = subprocess.run(
            [python, HERE / "walk.py", f"http://{roles.config.api[0].operator_listen}", "large", str(objects)],
            env=os.environ | keys,
            timeout=1800,
            check=False,
        )
    assert done.returncode == 0


@pytest.mark.clients
async def test_a_browser_brings_an_object_back_from_a_backup(tmp_path) -> None:
    python, key = environment("console", HERE / "requirements.txt"), "papers/%3Cb%3Etax.txt"
    async with running_site(tmp_path) as site, served(site.cluster), served(site.cluster, operator=True) as access:
        await site.put(key)
        await site.add()
        await site.delete(key)
        keys = {"AWS_ACCESS_KEY_ID": access.access_key, "AWS_SECRET_ACCESS_KEY": access.secret_key}
        await trio.run_process([python, HERE / "saved.py", access.endpoint, tmp_path], env=os.environ | keys)
        await site.assert_readable(key)


@pytest.mark.clients
def test_a_browser_changes_settings_and_schedules_a_backup_on_a_server(tmp_path, monkeypatch) -> None:
    python = environment("console", HERE / "requirements.txt")
    monkeypatch.setenv("MINIO_REGION", "eu-north-1")
    with Site() as site, webhook() as (hook, _):
        site.start()
        [server], keys = site.servers, dict(zip(("AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"), site.key, strict=True))
        line = [python, HERE / "administration.py", f"http://{server.address}:{server.ports[1]}", tmp_path, hook]
        subprocess.run(line, env=os.environ | keys, timeout=900, check=True)
        assert f'alerts.webhook = "{hook}/[hidden]"' in server.run("settings", "list").stdout
        server.run("backup", "verify", str(tmp_path), "--read")


def give_drives(server) -> None:
    """Give a host a system drive at /srv and three drives below /mnt, which only its own programs see there."""
    system = server.new_drive("srv", gib=100)
    drives = [server.new_drive(f"mnt/{name}", gib=500) for name in ("a", "b", "backup")]
    mounts = drives[0].folder.parent
    server.drives = [Drive(system.folder / "trilith")]
    server.enter += ("sh", "-ec", f'mount --bind {system.folder} /srv; mount --rbind {mounts} /mnt; exec "$@"', "sh")


@pytest.mark.clients
@NEEDED
def test_the_pictures_of_the_manual_can_be_taken(tmp_path) -> None:
    """Three hosts in namespaces have the usual ports, and addresses and folders that are the same on each machine."""
    python, pictures = environment("console", HERE / "requirements.txt"), os.environ.get("TRILITH_PICTURES", tmp_path)
    folder, layout = "/srv/trilith", ("--disk=/mnt/a", "--disk=/mnt/b", "--apis=1")
    with Site() as site:
        first, *others = site.hosts(3)
        for server in site.servers:
            give_drives(server)
        first.run("init", folder, "--address", first.address, *layout)
        use_long_timeouts(first.folder)
        first.run("up", folder, "--detach")
        with first.invitation("host", "add", "--count=2", "--dir", folder) as token:
            for server in others:
                server.run("join", token, folder, *layout)
        first.wait_ok()
        keys = dict(zip(("AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"), first.root_key(), strict=True))
        back_up = [*TRILITH, "backup", "add", "/mnt/backup", "--every=1d", "--keep=7", "--dir", folder]
        line = [python, HERE / "pictures.py", "http://127.0.0.1:9001", pictures, *back_up]
        with first.popen(line, env=os.environ | keys | BACKUP_PASSWORD_ENV) as browser:
            assert browser.wait() == 0
    assert sorted(os.listdir(pictures)) == sorted(os.listdir(HERE.parents[2] / "docs/images"))
