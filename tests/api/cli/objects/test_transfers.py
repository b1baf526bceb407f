"""Transfers run in parallel, report in order, continue after a file's failure, and stop after any other."""

import threading

import pytest

from api.cli.objects.transfers import Transfers
from api.cli.output import SkippedObjects
from api.client.progress import ProgressMeter
from cluster.errors import Refused, Unavailable
from tests.api.cli.served import commands
from trilith._client import objects
from trilith._client.multipart import LARGE_BYTES
from trilith._client.settings import ConnectionSettings

TIMEOUT_S = 60


def transfers(jobs, skipped):
    return Transfers(ConnectionSettings("http://localhost", "", ""), jobs, ProgressMeter(None), skipped)


def test_transfers_run_at_once_and_are_recorded_in_order():
    together, skipped, recorded = threading.Barrier(4, timeout=TIMEOUT_S), SkippedObjects(), []

    def step(number):
        def run(client, _meter):
            together.wait()
            if number == 5:
                raise Refused("AccessDenied", "not this one")
            return number, client

        return run

    with transfers(4, skipped) as running:
        for number in range(8):
            running.submit(str(number), 1, step(number), recorded.append)
        running.submit("large", LARGE_BYTES + 1, lambda *_: (8, threading.current_thread()), recorded.append)
    assert ([number for number, _ in recorded], [*skipped.errors]) == ([0, 1, 2, 3, 4, 6, 7, 8], ["5"])
    assert (len({client for _, client in recorded[:4]}), recorded[-1][1]) == (4, threading.current_thread())


@pytest.mark.parametrize(
    "error", [Unavailable("NoQuorum", "down"), Refused("NoSuchBucket", "gone"), KeyboardInterrupt()]
)
def test_a_general_failure_stops_all_transfers_and_records_those_that_succeeded(error):
    has_succeeded, recorded = threading.Event(), []

    def fail(*_):
        assert has_succeeded.wait(TIMEOUT_S)
        raise error

    def endless(_client, meter):
        has_succeeded.set()
        while True:
            meter.add(0)

    with pytest.raises(type(error)), transfers(2, SkippedObjects()) as running:  # noqa: PT012 - any submit may raise
        for step in (fail, lambda *_: "done", endless, endless, endless):
            running.submit("file", 1, step, recorded.append)
    assert recorded == ["done"]


def test_throttled_transfers_start_again_with_fewer_at_once():
    together, attempts, recorded = threading.Barrier(4, timeout=TIMEOUT_S), [], []

    def step(*_):
        attempts.append(None)
        if len(attempts) <= 4:
            together.wait()
            raise Unavailable("SlowDown", "rate limit")
        return "done"

    with transfers(4, SkippedObjects()) as running:
        for _ in range(6):
            running.submit("file", 1, step, recorded.append)
    assert recorded == ["done"] * 6


def test_a_transfer_that_is_throttled_even_alone_stops_the_command():
    attempts = []

    def step(*_):
        attempts.append(None)
        raise Unavailable("SlowDown", "rate limit")

    with pytest.raises(Unavailable), transfers(4, SkippedObjects()) as running:
        running.submit("file", 1, step, print)
    assert len(attempts) == 3  # with limits of 4, 2 and 1


async def test_commands_continue_after_a_file_and_name_it(tmp_path, monkeypatch):
    def refuse_b(function, position):
        def call(*arguments):
            if arguments[position].key.endswith("b"):
                raise Refused("AccessDenied", "not this one")
            return function(*arguments)

        return call

    (tmp_path / "up").mkdir()
    for name in "abc":
        (tmp_path / "up" / name).write_text(name)
    async with commands() as (trilith, _):
        done = await trilith("cp", "-r", "--quiet", "--jobs", "2", str(tmp_path / "up"), "s3://default/all")
        assert (done.stdout, done.stderr) == ("", "")
        monkeypatch.setattr(objects, "put_file", refuse_b(objects.put_file, 2))
        monkeypatch.setattr(objects, "copy", refuse_b(objects.copy, 2))
        for source, target in ((str(tmp_path / "up"), "put"), ("s3://default/all/", "copied")):
            done = await trilith("cp", "-r", source, f"s3://default/{target}", code=8)
            assert [line.partition(f"{target}/")[2][0] for line in done.stdout.splitlines()] == ["a", "c"]
            assert "b: AccessDenied: not this one" in done.stderr


async def test_a_download_never_replaces_a_file_that_has_appeared_meanwhile(tmp_path, monkeypatch):
    sync_file = objects.sync_file

    def appear(opened):
        sync_file(opened)
        (tmp_path / "down/a").write_text("the same name in another spelling")

    async with commands() as (trilith, _):
        await trilith("put", __file__, "default/a")
        monkeypatch.setattr(objects, "sync_file", appear)
        assert "another spelling" in (await trilith("sync", "s3://default", str(tmp_path / "down"), code=8)).stderr
    assert [file.read_text() for file in (tmp_path / "down").iterdir()] == ["the same name in another spelling"]
