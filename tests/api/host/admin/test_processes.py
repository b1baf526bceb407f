"""`trilith process stop start restart`, with small programs as roles, and what `trilith status` says of it."""

import os
from pathlib import Path

import msgspec
import pytest
import trio
from click.testing import CliRunner, Result

from api.cli.local.status import local_process_states
from api.cli.main import main
from api.client.endpoint import advice_for_unresponsive_cluster
from api.host.admin import processes as nodes
from api.operator.schema import ChunkdFacts, MemberFacts, StatusFacts
from cluster.config import FILE_NAME, dump
from cluster.errors import Refused
from cluster.local.supervisor import hold_supervisor_lock
from cluster.process import write_pid
from tests.api.cli.local.host_facts import three_hosts
from tests.api.cli.status_facts import facts_of, status_of
from tests.api.client.http_script import answering, scripted
from tests.cluster.local.supervised import Messages, config, shell, supervisor
from tests.polling import until
from trilith._client.settings import ConnectionSettings


def node(folder: Path, *words: str) -> Result:
    """Run `trilith process`."""
    return CliRunner().invoke(main, ["process", *words, "--dir", str(folder)])


@pytest.mark.probe
async def test_a_node_is_stopped_started_and_restarted(tmp_path: Path) -> None:
    (tmp_path / FILE_NAME).write_text(dump(config(tmp_path)))
    made = supervisor(tmp_path, Messages(), chunk=shell("echo 1 > /dev/fd/$TRILITH_READY_FD; exec sleep 600"))

    async def run(*words: str) -> Result:
        return await trio.to_thread.run_sync(node, tmp_path, *words)

    def states() -> dict[str, str]:
        return {process["name"]: process["state"] for process in local_process_states(tmp_path)}

    with hold_supervisor_lock(tmp_path / "run"), trio.fail_after(120):
        async with made.running():
            await until((tmp_path / "run" / "chunk-1.ready").exists)
            done = await run("stop", "chunk-1", "--force")  # no API says how many others are up
            assert (done.exit_code, done.stdout) == (
                0,
                "chunk-1 is stopped; `trilith process start chunk-1` starts it\n",
            )
            assert (states()["chunk-1"], states()["meta-1"]) == ("stopped", "running")
            assert (await run("start", "chunk-1")).stdout == "chunk-1 is running\n"
            first = made.children[1].process
            assert "is already running" in (await run("start", "chunk-1")).stderr
            assert (await run("restart", "chunk-1", "--force")).stdout == "chunk-1 is running again\n"
            assert made.children[1].process is not first
            assert states()["chunk-1"] == "running"


def test_only_nodes_of_a_running_supervisor_are_stopped(tmp_path: Path) -> None:
    (tmp_path / FILE_NAME).write_text(dump(config(tmp_path)))
    assert "its nodes are: meta-1, chunk-1, api-1, steward-1" in node(tmp_path, "stop", "meta-2").stderr
    for command in ("stop", "start", "restart"):
        done = node(tmp_path, command, "meta-1")
        assert (done.exit_code, "trilith up" in done.stderr) == (5, True)


@pytest.mark.parametrize(
    ("name", "down", "refused"),
    [
        ("meta-1", "", False),
        ("meta-1", "meta-2", True),
        ("meta-1", "chunk-2", False),
        ("chunk-1", "chunk-2", True),
        ("chunk-1", "chunk-1", False),
        ("api-1", "meta-2", False),
    ],
)
def test_a_node_that_writes_need_is_not_stopped(name: str, down: str, refused: bool, tmp_path: Path) -> None:
    known = config(tmp_path)
    members = tuple(msgspec.structs.replace(known.member[0], name=f"meta-{number}") for number in (1, 2, 3))
    known = msgspec.structs.replace(known, member=members)
    why = f"without {name}, 1 of 3 {'members' if 'meta' in name else 'chunkds'} would be up, and writes need 2"
    assert nodes._outage_reason(known, name, status(down)) == (why if refused else None)


def test_a_node_that_was_just_stopped_does_not_count(tmp_path: Path) -> None:
    assert nodes._outage_reason(config(tmp_path), "chunk-1", status("")) is None
    (tmp_path / "run").mkdir()
    (tmp_path / "run" / "chunk-3.stopped").touch()  # the API does not know yet
    assert nodes._outage_reason(config(tmp_path), "chunk-1", status("")) is not None


def status(down: str) -> StatusFacts:
    """The state of six nodes, of which one may be down."""
    members, chunkds = (
        [facts_of(kind, name=f"{prefix}-{number}", up=f"{prefix}-{number}" != down) for number in (1, 2, 3)]
        for kind, prefix in ((MemberFacts, "meta"), (ChunkdFacts, "chunk"))
    )
    return status_of(members, chunkds)


def test_the_state_of_the_others_is_asked_again_before_a_refusal(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    steps = [answering(200, msgspec.json.encode(status(down))) for down in ("chunk-2", "chunk-2", "")]
    with scripted(*steps) as script:
        monkeypatch.setattr(
            nodes, "find_connection_settings", lambda *_, **__: ConnectionSettings(script.endpoint, "AK", "SK")
        )
        nodes._require_no_outage_without_node(config(tmp_path), "chunk-1")
    monkeypatch.setattr(nodes, "_SETTLE_S", 0)
    with scripted(*steps[:1]) as script, pytest.raises(Refused, match="add --force"):
        nodes._require_no_outage_without_node(config(tmp_path), "chunk-1")


def test_a_disk_is_not_stopped_if_only_one_zone_would_take_chunks(tmp_path: Path) -> None:
    why = "without chunk-6, only disks of the zone 10.0.0.1 would take new chunks, and writes need two zones"
    assert nodes._outage_reason(config(tmp_path), "chunk-6", three_hosts(2, 5, 3)) == why
    assert nodes._outage_reason(config(tmp_path), "chunk-6", three_hosts(2, 5, full=(3,))) == why
    assert nodes._outage_reason(config(tmp_path), "chunk-4", three_hosts(2, 5, 3)) is None
    assert nodes._outage_reason(config(tmp_path), "chunk-6", three_hosts(full=(1, 2, 3, 4, 5, 6))) is None


def test_the_host_of_another_node_is_named(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / FILE_NAME).write_text(dump(config(tmp_path)))
    monkeypatch.setattr(nodes, "_fetch_status", lambda _: three_hosts(5))
    assert "chunk-5 is a node of the host 10.0.0.2; run this command there" in node(tmp_path, "start", "chunk-5").stderr


def test_up_is_advised_only_if_no_supervisor_runs(tmp_path: Path) -> None:
    (tmp_path / FILE_NAME).write_text(dump(config(tmp_path)))
    assert advice_for_unresponsive_cluster(tmp_path) == f"`trilith up {tmp_path}` starts it"
    (tmp_path / "run").mkdir()
    write_pid(tmp_path / "run" / "supervisor.pid", os.getpid())
    assert f"`trilith status {tmp_path}`" in advice_for_unresponsive_cluster(tmp_path)
    (tmp_path / "run" / "api-1.stopped").touch()
    assert f"`trilith process start api-1 --dir {tmp_path}` starts it" in advice_for_unresponsive_cluster(tmp_path)
    assert "`trilith process start api-1 " in CliRunner().invoke(main, ["ls", "--dir", str(tmp_path)]).stderr


@pytest.mark.parametrize(
    ("copies", "down", "why"),
    [
        ([3], (2,), None),
        ([2, 3], (4,), None),
        ([1, 3], (), "without chunk-1, some objects with 1 copy could not be read"),
        ([2, 3], (2,), "without chunk-1, chunk-2, some objects with 2 copies could not be read"),
        ([3], (2, 3), "without chunk-1, chunk-2, chunk-3, some objects with 3 copies could not be read"),
        ([3, 6], (2, 4), "without chunk-1, 3 of 6 chunkds would take new chunks, and writes need 4"),
    ],
)
def test_a_stop_is_judged_by_the_copies_of_all_buckets(copies, down, why, tmp_path):
    facts = three_hosts(*down)
    facts.bucket_copies = copies
    assert nodes._outage_reason(config(tmp_path), "chunk-1", facts) == why
