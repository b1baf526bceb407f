"""Three hosts that run the same command, in any order, become a cluster, and go on after a restart."""

import json
import os
import signal
from contextlib import contextmanager

import pytest

from chaos.sim.machine.programs import line_callbacks
from chaos.sim.machine.scheduler import WORLD
from tests.driver import NEEDED, wait
from tests.manual import runs, steps, words
from tests.probe.transcripts import Terminal

pytestmark = pytest.mark.probe

IN_THE_MANUAL = "docs/run/containers.md", "Form a cluster automatically"
STOPPING = "docs/run/operate.md", "until curl"
FORMED_S = 300
READY = "Trilith is ready.\n"


def autojoin(site, server, listed, declarations):
    [step] = steps(*IN_THE_MANUAL)
    replace = {"/srv/trilith": server.folder, "/etc/trilith": site.mode.root}
    replace["10.0.0.1,10.0.0.2,10.0.0.3"] = ",".join(one.address for one in listed)
    return server.begin(*words(step.command, replace)[1:], "--apply", declarations)


def have_joined(servers):
    return not any((server.folder / "joining.json").exists() for server in servers)


@NEEDED
@runs(*IN_THE_MANUAL)
@runs(*STOPPING)
def test_three_hosts_with_a_secret_form_a_cluster(site, tmp_path):
    @contextmanager
    def running(order):
        started = [autojoin(site, server, servers, declarations) for server in order]
        for command in started:
            command.wait_for(READY)
        wait(lambda: have_joined(servers), timeout_s=FORMED_S)
        yield
        assert [command.stop() for command in started] == [0, 0, 0]

    one, two, three = servers = site.hosts(3)
    site.file("secret", "0123456789abcdef" * 2 + "\n")
    declarations = site.file("site.toml", '[bucket.coded]\ncoded = "2+1"\n')  # which needs all three hosts
    data = site.file("data", b"kept" * 10_000)
    with running(reversed(servers)):
        two.run("put", data, "default/kept")
        wait(lambda: three.http.s3("HEAD", "/coded").status == 200)
    with running(servers):
        assert sorted(one.members().values()) == [server.address for server in servers]
        three.run("get", "default/kept", tmp_path / "read")
        with Terminal(tmp_path, env={"TRILITH_DIR": str(three.folder)}, enter=three.enter) as terminal:
            terminal.follow(*STOPPING)
    assert (tmp_path / "read").read_bytes() == data.read_bytes()


@pytest.mark.simulated
def test_four_hosts_with_lists_in_different_orders_form_one_cluster_although_each_is_killed(site):
    def start(server):
        return autojoin(site, server, [server, *(one for one in servers if one is not server)], declarations)

    def kill_at(line):
        if (group := WORLD.process.group) in kills and line.startswith(kills[group]):
            del kills[group]
            os.killpg(group, signal.SIGKILL)

    def has_formed():
        for server, command in commands.items():
            if command.process.poll() == -signal.SIGKILL:
                commands[server] = start(server)
        return all(READY in command.said for command in commands.values()) and have_joined(servers)

    servers = site.hosts(4)
    site.file("secret", "0123456789abcdef" * 2)
    declarations = site.file("site.toml", "[bucket.photos]\n")
    commands = {server: start(server) for server in servers}
    lines = "made cluster", "adding its disk", "joining the cluster", "adding its disk"
    kills = {command.process.pid: line for command, line in zip(commands.values(), lines, strict=True)}
    line_callbacks.append(kill_at)
    wait(has_formed, pause_s=0.5)
    assert not kills
    listed = json.loads(servers[3].run("host", "list", "--json").stdout)
    assert sorted((len(one["members"]), len(one["disks"])) for one in listed) == [(0, 1), (1, 1), (1, 1), (1, 1)]
