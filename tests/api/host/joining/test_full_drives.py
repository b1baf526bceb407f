"""Hosts whose drive is full at their start. Their supervisors run from work folders."""

import pytest

from api.host.folders.folder_set import FolderSet
from chaos.sim.machine.programs import boot
from cluster.local.restored import JOINING_FILE
from tests.driver import Site, wait

pytestmark = pytest.mark.simulated


def cut_power_and_return(site, server):
    server.cut_power()
    boot(server.host)
    site.launch(server)


def wait_until_spread(site):
    for server in site.servers:
        wait(lambda server=server: server.run("status", "--strict", code=None), lambda done: not done.returncode)
    status = site.status()
    assert [len({one["host"] for one in status[kind]}) for kind in ("members", "chunkds")] == [len(site.servers)] * 2
    assert not any((server.folder / JOINING_FILE).exists() for server in site.servers)


def test_hosts_form_a_cluster_from_work_folders_and_keep_it_over_a_power_cut():
    FolderSet.can_run_without_work_folder = lambda _: False
    (site := Site()).start(hosts=3)
    for server in site.servers:
        cut_power_and_return(site, server)
    wait_until_spread(site)


def test_the_drive_has_all_of_a_join_when_the_command_ends():
    FolderSet.can_run_without_work_folder = lambda _: False
    (site := Site()).start("--address=192.0.2.12", command="up", drives=3)
    token = site.servers[0].begin("host", "add").wait_for(r"trilith join (\S+) ")[1]
    site.servers.append(second := site.new_server())
    site.run("join", token, server=second)
    second.command = ["up", second.folder]
    cut_power_and_return(site, second)
    wait_until_spread(site)


def test_a_host_with_shared_settings_starts_on_a_full_drive():
    site = Site()
    site.start("--settings", site.file("shared.toml", '[s3]\ntrusted_proxies = ["10.0.0.0/8"]\n'), hosts=3)
    body, first = site.put("kept"), site.servers[0]
    first.cut_power()
    first.drives[0].free_bytes = 0
    boot(first.host)
    site.launch(first)
    wait(lambda: site.status().get("leader"))
    assert site.http.s3("GET", "/files/kept").body == body
