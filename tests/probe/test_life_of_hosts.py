"""The life of a cluster under load, by the commands of the manual: quick start, three hosts, loss and replacement of
the first, a fourth host, and the removal of one."""

from functools import partial

import pytest

from tests.driver import join, wait
from tests.load import load_in_threads
from tests.probe.three_hosts import content

pytestmark = pytest.mark.simulated


def assert_safe(server, *hosts):
    """Wait until the status on a host says that the cluster has these hosts, of which any one may be lost."""
    found = server.wait_ok(timeout_s=180)
    assert found["protection"]["survives_host"], found["protection"]
    assert [(one["name"], one["state"]) for one in found["hosts"]] == [(one.address, "up") for one in hosts]


def test_nine_commands_and_no_lost_write(site):
    def write(server, number):
        if server in serving and server.put(f"/default/{(key := f'{server.address}-{number}')}", content(key)):
            acknowledged[server].append(key)

    def all_write():
        """Wait until each serving host has acknowledged additional writes."""
        goals = {server: len(acknowledged[server]) + 3 for server in serving}
        wait(lambda: all(len(acknowledged[server]) >= goal for server, goal in goals.items()), timeout_s=180)

    def invite(server, *words, joining):
        with server.invitation("host", *words) as token:
            join(token, *joining)
        serving.extend(joining)

    one, two, three, four, five = site.hosts(5)
    serving, acknowledged = [one], {server: [] for server in site.servers}
    one.init()  # `up` would do the same, but with other timings
    one.up()
    with load_in_threads(*(partial(write, server) for server in site.servers), pause_s=1):
        all_write()
        invite(one, "add", "--address", one.address, "--count", "2", joining=(two, three))
        assert_safe(two, one, two, three)
        all_write()

        one.lose()
        serving.remove(one)
        all_write()
        remedy = f"host replace {one.address}"
        wait(lambda: two.status()["reasons"], lambda reasons: any(remedy in reason for reason in reasons))
        [lost] = [name for name, address in two.members().items() if address == one.address]
        for wrong in (("member", "replace", lost), ("host", "remove", one.address)):
            refused = two.run(*wrong, "--yes", code=None)
            assert refused.returncode
            assert remedy in refused.stderr
        invite(two, "replace", one.address, joining=(four,))
        assert_safe(three, two, three, four)
        all_write()
        assert "leader" not in one.run("member", "list", code=None).stdout, "the replaced host is locked out"

        invite(four, "add", joining=(five,))
        assert_safe(five, two, three, four, five)
        all_write()
        removed = three.run("host", "remove", two.address, "--yes")
        assert removed.stdout == f"{two.address} is removed and locked out\n"
        assert "trilith key rotate-root" in removed.stderr
        assert "remove each edge and standby" in removed.stderr  # the old host can derive the keys of their links
        assert "trilith cluster-key remove --end-sessions" in removed.stderr
        serving.remove(two)
        assert_safe(four, three, four, five)
        all_write()
        assert sorted(three.members().values()) == [server.address for server in (three, four, five)]
        assert "is removed" in five.run("host", "remove", two.address, "--yes").stdout

    two.lose()
    four.run("check")
    three.lose()  # no host of the first three remains
    for key in (key for keys in acknowledged.values() for key in keys):
        found = wait(partial(five.http, "GET", f"/objects/{key}"), lambda response: response.status != 503)
        assert (found.status, found.body) == (200, content(key)), key


def test_a_lost_host_of_four_is_removed_with_its_member(site):
    one, two, three, four = site.hosts(4)
    one.form(two, three, four)
    acknowledged = [key for key in "abcdefgh" if two.put(f"/default/{key}", content(key))]
    assert acknowledged
    one.lose()
    assert two.run("host", "remove", one.address, "--yes").stdout == f"{one.address} is removed and locked out\n"
    assert_safe(three, two, three, four)
    assert sorted(four.members().values()) == [server.address for server in (two, three, four)]
    for key in acknowledged:
        assert four.http("GET", f"/objects/{key}").body == content(key)
