"""The audit log names who did what, and never delays a request."""

import base64
import json
import shutil
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from typing import Any

import pytest
import trio

from api.runtime.http.messages import ObjectOutcome, Request, RequestLogFields
from api.runtime.server import audit_files, audit_log
from api.runtime.server.audit_log import AuditLog
from chaos.harness.webhook import Webhook
from cluster.config import AuditConfig, S3Config
from tests.api.protocols.s3 import browser_forms
from tests.api.protocols.s3.local_dialect import md5
from tests.api.protocols.s3.signed_client import Client, two_users
from tests.api.runtime.server.audit_lines import lines, logged
from tests.api.users import ANN_SECRET, operator
from tests.api.whole_cluster import running_cluster
from tests.polling import until
from tests.steady import skip_idle_time


class NoBody:
    async def __aiter__(self) -> Any:
        return
        yield


def request(method: str = "PUT", user: str = "ann") -> Request:
    notes = RequestLogFields(
        user, "ANNKEY", "ann-id", "s3:PutObject", "arn:aws:s3:::b/k", "allowed: the caller is the owner"
    )
    return Request(method, b"/b/k", b"X-Amz-Signature=secret", {}, NoBody(), 0, "10.0.0.1", "ab", 0, notes=notes)


def files(folder: Path) -> list[Path]:
    return list(folder.iterdir())


async def written(log: AuditLog) -> None:
    """Run the log until it has written what is queued."""
    async with trio.open_nursery() as nursery:
        nursery.start_soon(log.run)
        await trio.testing.wait_all_tasks_blocked()
        while trio.to_thread.current_default_thread_limiter().borrowed_tokens:  # a thread is writing or posting
            await trio.sleep(0.01)
            await trio.testing.wait_all_tasks_blocked()
        nursery.cancel_scope.cancel()


async def test_reads_are_logged_on_request_and_leave_capacity_for_changes(tmp_path, monkeypatch):
    monkeypatch.setattr("api.runtime.server.audit_log.QUEUE_MAX", 4)
    log, poll = AuditLog(AuditConfig(reads=True), tmp_path, "api-1"), request("GET")
    poll.notes.operation = "operator:status"
    for one in (poll, *map(request, ("HEAD", "GET", "GET", "GET", "PUT"))):
        log.record_request(one, 200, "")
    await written(log)
    found = [(line["method"], line.get("dropped")) for line in lines(tmp_path / "api-1.jsonl")]
    assert found == [("HEAD", None), ("GET", None), ("PUT", 2)]


async def test_the_first_line_after_a_crash_shows_the_gap(tmp_path):
    async def write_two_lines(log):
        for _ in range(2):
            log.record_request(request(), 200, "")
        async with trio.open_nursery() as nursery:
            nursery.start_soon(log.run)
            await until(lambda: log.is_flushed and log.workers[0].succeeded_at is not None)
            shutil.copytree(tmp_path / "live", tmp_path / "crashed", dirs_exist_ok=True)
            nursery.cancel_scope.cancel()

    for name in ("live", "live"):
        await write_two_lines(AuditLog(AuditConfig(), tmp_path / name, "api-1"))
    assert not any("interrupted" in line for line in lines(tmp_path / "live/api-1.jsonl"))
    crashed = (tmp_path / "crashed").rename(tmp_path / "restarted")
    await written(AuditLog(AuditConfig(), crashed, "api-1"))  # a run without requests keeps the mark
    for _ in range(2):
        await write_two_lines(AuditLog(AuditConfig(), crashed, "api-1"))
    assert [line.get("interrupted") for line in lines(crashed / "api-1.jsonl")[-4:]] == [True, None, None, None]


async def test_a_webhook_that_was_down_at_the_stop_learns_of_the_gap(tmp_path):
    posted = []
    hook = Webhook(lambda one: posted.append(one.json) or 200)
    async with trio.open_nursery() as nursery:
        await nursery.start(hook.run)
        for hook.is_down in (True, False):
            log = AuditLog(AuditConfig(webhook=hook.url), tmp_path, "api-1")
            log.record_request(request(), 200, "")
            async with trio.open_nursery() as running:
                running.start_soon(log.run)
                await until(lambda log=log: posted or log.workers[1].failures)
                running.cancel_scope.cancel()
        nursery.cancel_scope.cancel()
    assert [line.get("interrupted") for line in posted] == [True]
    assert [line.get("interrupted") for line in lines(tmp_path / "api-1.jsonl")] == [None, None]


async def test_refused_and_changing_requests_have_a_line(tmp_path: Path) -> None:
    log = AuditLog(AuditConfig(), tmp_path / "audit", "api-1", lambda: 1.5)
    for method, status, code in (("GET", 200, ""), ("GET", 403, "AccessDenied"), ("PUT", 200, ""), ("HEAD", 404, "")):
        log.record_request(request(method), status, code)
    await written(log)
    file = tmp_path / "audit" / "api-1.jsonl"
    refused, stored = lines(file)
    assert stored == {
        "time": "1970-01-01T00:00:01.500Z",
        "request_id": "ab",
        "client": "10.0.0.1",
        "method": "PUT",
        "status": 200,
        "user": "ann",
        "access_key": "ANNKEY",
        "account": "ann-id",
        "action": "s3:PutObject",
        "resource": "arn:aws:s3:::b/k",
        "decided_by": "allowed: the caller is the owner",
    }
    assert (refused["method"], refused["code"]) == ("GET", "AccessDenied")
    assert b"secret" not in file.read_bytes()


async def test_lines_beyond_the_queue_are_counted(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(audit_log, "QUEUE_MAX", 2)
    log = AuditLog(AuditConfig(), tmp_path, "api-1")
    for _ in range(5):
        log.record_request(request(), 200, "")
    await written(log)
    log.record_request(request(), 200, "")
    await written(log)
    assert [line.get("dropped") for line in lines(tmp_path / "api-1.jsonl")] == [None, None, 3]


async def test_a_name_cannot_control_a_terminal_or_end_a_line(tmp_path: Path) -> None:
    log, name = AuditLog(AuditConfig(), tmp_path, "api-1"), "a\x9b\x85\u2028\u202e"
    log.record_request(request(user=name), 200, "")
    await written(log)
    assert (tmp_path / "api-1.jsonl").read_bytes().isascii()
    assert lines(tmp_path / "api-1.jsonl")[0]["user"] == name


async def test_a_short_write_leaves_no_half_line(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    log, write = AuditLog(AuditConfig(), tmp_path, "api-1"), audit_files.os.write
    with monkeypatch.context() as patch:
        patch.setattr(audit_files.os, "write", lambda fd, data: write(fd, data[:20]))
        log.record_request(request(), 200, "")
        await written(log)
    log.record_request(request(), 200, "")
    await written(log)
    assert [line["dropped"] for line in lines(tmp_path / "api-1.jsonl")] == [1]


async def test_a_few_files_are_kept(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(audit_files, "FILE_BYTES_MAX", 1)
    log = AuditLog(AuditConfig(), tmp_path, "api-1")
    for number in range(7):
        log.record_request(request(user=str(number)), 200, "")
        await written(log)
    kept = {file.name: lines(file)[0]["user"] for file in files(tmp_path)}
    assert kept == {"api-1.jsonl.1": "6", "api-1.jsonl.2": "5", "api-1.jsonl.3": "4", "api-1.jsonl.4": "3"}


ACCEPTED = b"HTTP/1.0 204 No Content\r\n\r\n"


@dataclass
class Receiver:
    """A webhook. It keeps the posts, and sends `response` while `responding` is set."""

    url: str = ""
    response: bytes = ACCEPTED
    responding: threading.Event = field(default_factory=threading.Event)
    bodies: list[bytes] = field(default_factory=list)
    authorizations: list[str | None] = field(default_factory=list)


@contextmanager
def receiver() -> Iterator[Receiver]:
    hook = Receiver()
    hook.responding.set()

    class Handler(BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            hook.authorizations.append(self.headers["authorization"])
            hook.bodies.append(self.rfile.read(int(self.headers["content-length"])))
            hook.responding.wait()
            self.wfile.write(hook.response)

        def do_GET(self) -> None:
            self.wfile.write(ACCEPTED)

    server = HTTPServer(("127.0.0.1", 0), Handler)
    hook.url = f"http://127.0.0.1:{server.server_port}/audit"
    thread = threading.Thread(target=server.serve_forever, args=(0.01,))
    thread.start()
    try:
        yield hook
    finally:
        hook.responding.set()
        server.shutdown()
        thread.join()
        server.server_close()


async def post(log: AuditLog) -> None:
    """Write one line, and wait for its post however long that takes."""
    log.record_request(request(), 200, "")
    for destination in log._destinations:
        await destination._flush()


async def test_a_webhook_gets_the_lines_with_the_password_of_its_url(tmp_path: Path) -> None:
    with receiver() as hook:
        for url in (hook.url, hook.url.replace("//", "//ann:p%2Fw@")):
            await post(AuditLog(AuditConfig(webhook=url), tmp_path, "api-1"))
    assert b"".join(hook.bodies) == (tmp_path / "api-1.jsonl").read_bytes()
    assert hook.authorizations == [None, f"Basic {base64.b64encode(b'ann:p/w').decode()}"]


@pytest.mark.parametrize(
    "response",
    [b"ok hunter2\n", b"", b"HTTP/1.0 500 hunter2\r\n\r\n", b"HTTP/1.0 302 Found\r\nlocation: /other\r\n\r\n"],
    ids=["not HTTP", "nothing", "error", "redirect"],
)
@pytest.mark.exhaustive
async def test_a_failing_webhook_is_logged_once_until_it_works_and_then_gets_all_lines(
    response: bytes, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    with receiver() as hook:
        log = AuditLog(AuditConfig(webhook=hook.url.replace("//", "//ann:hunter2@")), tmp_path, "api-1")
        for each in (response, response, response, ACCEPTED, response):
            hook.response = each
            await post(log)
    assert [body.count(b"\n") for body in hook.bodies] == [1, 1, 1, 1, 3, 1]
    assert b"".join(hook.bodies[3:]) == (tmp_path / "api-1.jsonl").read_bytes()
    assert [line.get("dropped") for line in lines(tmp_path / "api-1.jsonl")] == [None] * 5
    logged = capsys.readouterr().err
    assert logged.count("audit_log_failed") == 2
    assert "hunter2" not in logged


async def test_the_stop_logs_the_lines_that_a_webhook_has_not_taken(tmp_path, capsys):
    with receiver() as hook:
        hook.responding.clear()
        log = AuditLog(AuditConfig(webhook=hook.url), tmp_path, "api-1")
        async with trio.open_nursery() as nursery:
            nursery.start_soon(log.run)
            log.record_request(request(), 200, "")
            await until(lambda: hook.bodies)
            nursery.cancel_scope.cancel()
    assert "1 line of the audit log may be lost because the process is stopping" in capsys.readouterr().err


async def test_the_lines_for_the_webhook_wait_until_the_cluster_is_resumed(tmp_path: Path) -> None:
    resumed = trio.Event()
    with receiver() as hook:
        log = AuditLog(AuditConfig(webhook=hook.url), tmp_path, "api-1", wait_resumed=resumed.wait)
        log.record_request(request(), 200, "")
        async with trio.open_nursery() as nursery:
            nursery.start_soon(log.run)
            await until(lambda: log.workers[0].succeeded_at is not None)
            assert (len(lines(tmp_path / "api-1.jsonl")), hook.bodies) == (1, [])
            resumed.set()
            await until(lambda: hook.bodies)
            nursery.cancel_scope.cancel()
    assert b"".join(hook.bodies) == (tmp_path / "api-1.jsonl").read_bytes()


async def test_a_post_is_repeated_without_an_additional_request_and_only_a_rejected_line_is_lost(tmp_path, nursery):
    outage, taken = [503, 429], []

    def respond(posted):
        if outage or b"poison" in posted.body:
            return outage.pop() if outage else 400
        taken.extend(json.loads(line) for line in posted.body.splitlines())
        return 204

    skip_idle_time()
    await nursery.start((hook := Webhook(respond)).run)
    log = AuditLog(AuditConfig(webhook=hook.url), tmp_path, "api-1")
    for user in ("ann", "poison", "bob"):
        log.record_request(request(user=user), 200, "")
    nursery.start_soon(log.run)
    await until(lambda: "has lost 1 line" in log.workers[1].error)
    assert [(line["user"], line.get("dropped")) for line in taken] == [("ann", None), ("bob", 1)]
    assert log.workers[1].condition == "retrying"


async def test_a_hanging_webhook_does_not_delay_the_file_and_has_a_bounded_queue(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    for name, value in (("BATCH_S", 0), ("WEBHOOK_IDLE_TIMEOUT_S", 600), ("QUEUE_MAX", 2)):
        monkeypatch.setattr(audit_log, name, value)
    file = tmp_path / "api-1.jsonl"
    file.touch()
    with receiver() as hook, trio.fail_after(30):
        hook.responding.clear()
        log = AuditLog(AuditConfig(webhook=hook.url), tmp_path, "api-1")
        async with trio.open_nursery() as nursery:
            nursery.start_soon(log.run)
            for count in range(1, 6):
                log.record_request(request(), 200, "")
                await until(lambda count=count: hook.bodies and file.read_bytes().count(b"\n") >= count)
            hook.responding.set()
            await until(lambda: len(hook.bodies) >= 2)
            log.record_request(request(), 200, "")
            await until(lambda: len(hook.bodies) >= 3)
            nursery.cancel_scope.cancel()
    assert [json.loads(line).get("dropped") for line in b"".join(hook.bodies).splitlines()] == [None, None, None, 2]


async def test_requests_to_a_cluster_are_logged_with_what_decided() -> None:
    async with running_cluster() as cluster:
        skip_idle_time()  # lines are written in batches
        await cluster.put("/objects/key", b"data")
        assert (await cluster.call("GET", "/objects/key", None, {}, key=None)).status == 401
        file = cluster.config.path("audit") / f"{cluster.config.api[0].name}.jsonl"
        await until(lambda: file.exists() and len(lines(file)) >= 2)
        stored, refused = lines(file)
        assert (stored["user"], stored["action"], stored["status"]) == ("root", "s3:PutObject", 201)
        assert stored["decided_by"].startswith("allowed")
        assert ("user" in refused, refused["code"]) == (False, "Unauthorized")


async def test_both_ports_log_the_client_behind_a_trusted_proxy() -> None:
    async with running_cluster(s3=S3Config(trusted_proxies=("127.0.0.1",))) as cluster:
        skip_idle_time()
        client = {"x-forwarded-for": "203.0.113.7"}
        for path, app in (("/objects/key", cluster.apps.object), ("/users", cluster.apps.operator)):
            assert (await cluster.call("GET", path, None, client, key=None, app=app)).status == 401
        file = cluster.config.path("audit") / f"{cluster.config.api[0].name}.jsonl"
        await until(lambda: file.exists() and len(lines(file)) >= 2)
        assert [line["client"] for line in lines(file)] == ["203.0.113.7"] * 2


async def test_changes_of_users_and_keys_have_action_and_resource() -> None:
    async with running_cluster() as cluster:
        answers = [
            await operator(cluster, "POST", "/users", {"name": "ann"}),
            await operator(cluster, "POST", "/users/ann/keys", {"access_key": "KEY2"}),
            await operator(cluster, "PUT", "/keys/KEY2", {"active": False}),
            await operator(cluster, "DELETE", "/keys/KEY2"),
            await operator(cluster, "DELETE", "/users/ann"),
        ]
        assert await logged(cluster, answers, "action", "resource") == [
            ("iam:CreateUser", "/users/ann"),
            ("iam:CreateAccessKey", "/users/ann/keys/KEY2"),
            ("iam:UpdateAccessKey", "/keys/KEY2"),
            ("iam:DeleteAccessKey", "/keys/KEY2"),
            ("iam:DeleteUser", "/users/ann"),
        ]


async def test_additional_checks_do_not_replace_the_action_but_explain_a_refusal() -> None:
    async with two_users() as users:
        sent = (
            {"x-amz-tagging": "a=b"},
            {"x-amz-copy-source": "anns/new", "x-amz-metadata-directive": "REPLACE"},
            {"x-amz-copy-source": "bobs/k"},
            {"x-amz-expected-bucket-owner": "bob-id"},
        )
        answers = [await users.ann("PUT", "/anns/new", headers=headers) for headers in sent]
        assert {*await logged(users.cluster, answers, "action", "resource")} == {
            ("s3:PutObject", "arn:aws:s3:::anns/new")
        }
        assert await logged(users.cluster, answers, "operation", "status", "decided_by") == [
            ("PutObject", 200, "allowed: the caller is the root of its account"),
            ("CopyObject", 200, "allowed: the caller is the root of its account"),
            (
                "CopyObject",
                403,
                "denied: not allowed by the bucket policy or an ACL (s3:GetObject on arn:aws:s3:::bobs/k)",
            ),
            ("PutObject", 403, "denied: the bucket anns does not belong to the expected owner"),
        ]


async def test_a_failed_authentication_has_its_target_and_only_a_known_access_key() -> None:
    async with two_users() as users:
        cluster, arn = users.cluster, "arn:aws:s3:::anns/k"
        form = browser_forms.body(browser_forms.signed("anns", {"key": "k"}, access_key="ANNKEY"), b"")
        answers = [
            await Client(cluster, "ANNKEY", "wrong")("GET", "/anns/k"),
            await Client(cluster, ANN_SECRET, "ANNKEY")("GET", "/anns/k"),
            await users.anonymous("POST", "/anns", form, {"content-type": browser_forms.CONTENT_TYPE}),
            await cluster.get("/objects/k", authorization="Bearer ANNKEY:wrong"),
            await cluster.get("/objects/k", authorization=f"Bearer {ANN_SECRET}:ANNKEY"),
        ]
        assert await logged(cluster, answers, "user", "access_key", "action", "resource", "decided_by") == [
            (None, "ANNKEY", "s3:GetObject", arn, "denied: SignatureDoesNotMatch"),
            (None, None, "s3:GetObject", arn, "denied: InvalidAccessKeyId"),
            (None, "ANNKEY", "s3:PutObject", arn, "denied: SignatureDoesNotMatch"),
            (None, "ANNKEY", "s3:GetObject", "/objects/k", "denied: InvalidCredentials"),
            (None, None, "s3:GetObject", "/objects/k", "denied: InvalidCredentials"),
        ]


async def test_delete_objects_has_the_outcome_of_each_key() -> None:
    async with two_users() as users:
        keep = {"Effect": "Deny", "Principal": "*", "Action": "s3:DeleteObject", "Resource": "arn:aws:s3:::anns/k"}
        await users.ann("PUT", "/anns?policy", json.dumps({"Statement": keep}).encode())
        body = b"<Delete><Object><Key>k</Key></Object><Object><Key>z</Key></Object></Delete>"
        answer = await users.ann("POST", "/anns?delete", body, {"content-md5": md5(body)})
        ((resource, objects),) = await logged(users.cluster, [answer], "resource", "objects")
        assert resource == "arn:aws:s3:::anns"
        assert {each.pop("key"): each for each in objects} == {
            "k": {"code": "AccessDenied", "decided_by": "denied by statement 1 of the bucket policy"},
            "z": {"decided_by": "allowed: the caller is the root of its account"},
        }


async def test_the_objects_in_the_queue_are_limited(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(audit_log, "QUEUED_OBJECTS_MAX", 3)
    log, many = AuditLog(AuditConfig(), tmp_path, "api-1"), request()
    many.notes.objects = [ObjectOutcome("k", "", "", "")] * 2
    for each in (many, many, request()):
        log.record_request(each, 200, "")
    await written(log)
    assert [line.get("dropped") for line in lines(tmp_path / "api-1.jsonl")] == [None, 1]
