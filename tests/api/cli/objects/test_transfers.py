"""Transfers run in parallel, report in order, continue after a file's failure, and stop after any other."""

import threading
from random import Random

import pytest

from api.cli.objects.transfers import Transfers
from api.cli.output import SkippedObjects
from api.client.progress import ProgressMeter
from cluster.errors import Refused, Unavailable
from tests.api.cli.served import commands
from tests.api.protocols.s3.permissions.users import allow, user
from trilith._client import batches, listings, objects
from trilith._client.batches import SMALL_BYTES
from trilith._client.http import HttpClient
from trilith._client.multipart import LARGE_BYTES
from trilith._client.settings import ConnectionSettings
from trilith._protocol.batches_schema import BatchedResponse

TIMEOUT_S = 60


def transfers(jobs, skipped):
    return Transfers(ConnectionSettings("http://localhost", "", ""), jobs, ProgressMeter(None), skipped)


def alone(function):
    """A step that sends no request in a batch."""

    def step(*arguments):
        yield from ()
        return function(*arguments)

    return step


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
            running.submit(str(number), 1, alone(step(number)), recorded.append)
        running.submit("large", LARGE_BYTES + 1, alone(lambda *_: (8, threading.current_thread())), recorded.append)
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
            running.submit("file", 1, alone(step), recorded.append)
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
            running.submit("file", 1, alone(step), recorded.append)
    assert recorded == ["done"] * 6


def test_a_transfer_that_is_throttled_even_alone_stops_the_command():
    attempts = []

    def step(*_):
        attempts.append(None)
        raise Unavailable("SlowDown", "rate limit")

    with pytest.raises(Unavailable), transfers(4, SkippedObjects()) as running:
        running.submit("file", 1, alone(step), print)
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
    write_verified = objects.write_verified

    def appear(*arguments):
        (tmp_path / "down/a").write_text("the same name in another spelling")
        return write_verified(*arguments)

    async with commands() as (trilith, _):
        await trilith("put", __file__, "default/a")
        monkeypatch.setattr(objects, "write_verified", appear)
        assert "another spelling" in (await trilith("sync", "s3://default", str(tmp_path / "down"), code=8)).stderr
    assert [file.read_text() for file in (tmp_path / "down").iterdir()] == ["the same name in another spelling"]


def write_files(folder, count):
    contents = {f"{number % 3}/{number}": Random(number).randbytes(number * 10) for number in range(count)}
    contents |= {"0.txt": b"sorts before the folder", "1/large": Random(0).randbytes(SMALL_BYTES + 1)}
    for name, content in contents.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_bytes(content)
    return contents


def read_files(folder):
    return {file.relative_to(folder).as_posix(): file.read_bytes() for file in folder.rglob("*") if file.is_file()}


@pytest.mark.parametrize("has_batches", [True, False])
async def test_small_files_travel_in_batches_if_the_server_has_them(tmp_path, monkeypatch, has_batches):
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    monkeypatch.setattr(listings, "LIST_PAGE", 7)
    if not has_batches:
        monkeypatch.setattr(batches, "PATH", "/_trilith/unknown")
    sent, call = [], HttpClient.call
    monkeypatch.setattr(HttpClient, "call", lambda *given, **more: sent.append(given[1]) or call(*given, **more))
    contents, up, down = write_files(tmp_path / "up", 20), str(tmp_path / "up"), str(tmp_path / "down")
    async with commands() as (trilith, cluster):
        await cluster.done("PUT", "/buckets/default/encryption", {"mode": "SSE-S3"})
        await cluster.put("/objects/a/1/surplus")
        for source, target in ((up, "s3://default/a"), ("s3://default/a", "s3://default/b"), ("s3://default/b", down)):
            for summary in (f"{22 + (source == up)} changed, 0 unchanged", "0 changed, 22 unchanged"):
                assert summary in (await trilith("sync", "--jobs=2", "--delete", source, target)).stderr
        assert read_files(tmp_path / "down") == contents
        assert (sent.count("PUT") < 10) == has_batches
        batched, single = [(await cluster.get(f"/objects/a/{key}?metadata")).json for key in ("2/5", "1/large")]
        assert [name for name in batched if batched[name]] == [name for name in single if single[name]]


async def test_a_write_with_an_unknown_outcome_in_a_batch_is_repeated_without_a_second_effect(tmp_path, monkeypatch):
    contents, decode = write_files(tmp_path, 6), batches._decode_responses

    def lose_outcomes(body):
        unknown = BatchedResponse(503, {"x-error-code": "OutcomeUnknown"}, b"")
        return [unknown if one.status == 201 else one for one in decode(body)]

    async with commands() as (trilith, cluster):
        await cluster.done("PUT", "/buckets/default/versioning", {"versioning": "enabled"})
        monkeypatch.setattr(batches, "_decode_responses", lose_outcomes)
        await trilith("cp", "-r", "--jobs=2", str(tmp_path), "s3://default")
        versions = (await cluster.get("/buckets/default/versions")).json["versions"]
        assert [one["key"] for one in versions] == sorted(contents)


async def test_a_policy_fails_only_the_files_that_it_denies(tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    contents, up = write_files(tmp_path / "up", 9), str(tmp_path / "up")
    async with commands() as (trilith, cluster):
        denied = {"PutObject": "a/1/4", "GetObject": "a/2/5", "DeleteObject": "a/0/3"}
        denials = [allow(action, f"default/{key}", "Deny") for action, key in denied.items()]
        ann = await user(cluster, "ann", allow("*", "default*"), *denials)
        for words, failed in (
            (("sync", up, "s3://default/a"), f"{up}/1/4"),
            (("cp", "-r", "s3://default/a/", str(tmp_path / "down")), "a/2/5"),
            (("cp", "-r", "s3://default/a/", "s3://default/b"), "default/a/2/5"),
            (("rm", "-r", "default/a"), "default/a/0/3"),
        ):
            done = await trilith(
                *words, "--jobs=2", "-q", code=8, AWS_ACCESS_KEY_ID=ann.access, AWS_SECRET_ACCESS_KEY=ann.secret
            )
            assert (done.stdout, len(done.stderr.splitlines())) == ("", 2)
            assert f"\n  {failed}: AccessDenied" in done.stderr
        del contents["1/4"], contents["2/5"]
        assert read_files(tmp_path / "down") == contents
        listed = (await cluster.get("/buckets/default/objects")).json["objects"]
        assert [one["key"] for one in listed] == ["a/0/3", *(f"b/{key}" for key in sorted(contents))]


async def test_cp_takes_several_sources_and_plans_each_direction(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    contents = write_files(tmp_path, 3)
    async with commands() as (trilith, cluster):

        async def state():
            return read_files(tmp_path), (await cluster.get("/buckets/default/objects")).json

        for words, verb, count in (
            (("1/1", "./0.txt", "missing/..x", "s3://default/in"), "", 0),
            (("1/1", "./0.txt", "./missing", "s3://default/in"), "store", 2),
            (("default/in/1", "s3://default/in/0.txt", "s3://default/missing", "s3://default/copies"), "copy", 2),
            (("default/copies/1", "default/in/0.txt", "default/missing", "./down"), "fetch", 2),
            (("-r", "1", "s3://default/tree"), "store", 2),
            (("-r", "s3://default/tree/", "s3://default/other"), "copy", 2),
            (("-r", "s3://default/other/", "./tree"), "fetch", 2),
            (("0.txt", "s3://default/one"), "store", 1),
            (("default/one", "s3://default/two"), "copy", 1),
            (("default/two", "./three"), "fetch", 1),
        ):
            before, code = await state(), 2 if not count else 8 if "missing" in words[-2] else 0
            planned = await trilith("cp", "--plan", *words, code=code)
            assert (planned.stdout.count(f"would {verb} "), await state()) == (count, before)
            done = await trilith("cp", *words, code=code)
            assert (len(done.stdout.splitlines()), "missing" in done.stderr) == (count, bool(code))
        assert read_files(tmp_path / "down") == {"1": contents["1/1"], "0.txt": contents["0.txt"]}
        for words in (("./a/x", "./b/x"), ("-r", "./0", "./1"), ("-", "0.txt"), ("./1/", "0.txt")):
            await trilith("cp", *words, "s3://default/never/", code=2)
        for words in (("default/one", "default/moved"), ("-r", "default/tree", "default/moved-tree")):
            assert (await trilith("mv", "-q", *words)).output == ""
