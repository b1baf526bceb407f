"""Chromium walks through the console of a cluster: runs `walk.py` in its own environment.

TRILITH_CONSOLE_OBJECTS sets the size of the large bucket in the soak.
"""

import os
import subprocess
import sys
from pathlib import Path

import pytest
import trio

from api.host.first_start import ROOT_VARIABLES
from chaos.bench.listings import load
from chaos.harness.processes import Roles
from tests.api.backup.site import running_site
from tests.api.served_cluster import served
from tests.clients.environments import environment
from tests.driver import Http
from tests.folders import DISK, short_folder
from tests.patience import patient
from tests.polling import block_until

HERE = Path(__file__).parent

OBJECTS = int(os.environ.get("TRILITH_CONSOLE_OBJECTS", "100000"))


def cause_events(roles: Roles) -> None:
    """Stop a chunk daemon until the API has recorded an event."""
    http = Http(roles.access(operator=True))
    roles.stop("chunk-2")
    block_until(lambda: b'kind="node_down",process="api-1"} 0.0' not in http("GET", "/metrics").body)
    roles.restore()


@pytest.mark.clients
@pytest.mark.parametrize("objects", [12_000, pytest.param(OBJECTS, marks=pytest.mark.soak)])
def test_a_browser_walks_through_all_pages_of_the_console(objects: int) -> None:
    """The console sorts 10,000 names at first, so each size is above that."""
    python = environment("console", HERE / "requirements.txt")
    with short_folder() as folder, Roles(patient(folder / "c")) as roles:
        access = roles.access()
        trio.run(load, roles.config, "large", objects, 1)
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
@pytest.mark.skipif(os.getuid() != 0, reason="namespaces need root")
def test_the_pictures_of_the_manual_can_be_taken(tmp_path) -> None:
    """Namespaces give the cluster the usual ports, and names that are the same on each machine."""
    python, pictures = environment("console", HERE / "requirements.txt"), os.environ.get("TRILITH_PICTURES", tmp_path)
    script = """
        trilith=$1; mount --bind "$2" /srv; shift 2
        ip link set lo up; hostname store
        "$trilith" up /srv/trilith --chunkds=4 --apis=1 --detach
        trap '"$trilith" down /srv/trilith' EXIT
        "$@"
    """
    keys = dict(
        zip((*ROOT_VARIABLES, "AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"), 2 * ("admin", 40 * "s"), strict=True)
    )
    with short_folder(DISK) as folder:
        line = [
            "unshare",
            "--mount",
            "--net",
            "--uts",
            "sh",
            "-ec",
            script,
            "sh",
            Path(sys.executable).with_name("trilith"),
        ]
        line += [folder, python, HERE / "pictures.py", "http://127.0.0.1:9001", pictures]
        subprocess.run(line, env=os.environ | keys, check=True)
    assert sorted(os.listdir(pictures)) == sorted(os.listdir(HERE.parents[2] / "docs/images"))
