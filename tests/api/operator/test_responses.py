"""The operator port answers and logs a broad table of requests exactly as release bb3c8c7 did.

`responses.json` has each distinct outcome (status, headers in order, body, line of the request log, line of the audit
log) with the requests that have it. Values that differ between runs are masked. After an intended change, write it
again with `TRILITH_RECORD=1` and read the difference.
"""

import base64
import json
import os
import re
from collections import defaultdict
from collections.abc import Iterator
from pathlib import Path
from typing import Any, NamedTuple

import pytest
import trio

from api.operator.metrics.token import derive_metrics_tokens
from cluster.limits import KIB, MIB
from tests.api.served_cluster import served
from tests.api.whole_cluster import ACCESS, SECRET, WholeCluster, running_cluster
from tests.polling import until

RECORDED = Path(__file__).with_name("responses.json")

METHODS = "GET HEAD OPTIONS POST PUT DELETE PATCH get"
ANN = {"access_key": "ANNKEY", "secret_key": "the-secret-of-ann"}
READ = {"buckets": ["default"], "rights": ["read"]}
POLICY = {"Version": "2012-10-17", "Statement": [{"Effect": "Allow", "Action": "s3:GetObject", "Resource": "*"}]}

API_PATHS = """
/status /status/ //status /status/x /%73tatus /status?x=%ff /metrics /metrics/ /users /users/ /users// /users/nobody
/users/nobody/ /users/nobody/keys /users//keys /users/a%2Fb /users/%ff /users/\xe9 /users/a%2Fb/keys /users/../status
/keys /keys/ /keys/NOKEY /keys/NOKEY/x /access /access/ /access/check /access/check/ /access//check /access/explain
/events /events/x /eventsx /traffic /traffic/x /nowhere /static/main.js
"""
HEALTH_PATHS = "/minio/health/live /minio/health/ready /minio/health/cluster /minio/health/live/ /minio/health/%6cive"
PAGES = "/ // /console /console/ /console// //console/ /consolex /console/main.js /console/%6dain.js /console/api"
CALLS = """
/ //session /session /session/x /sessions /rest /rest/ /rest//buckets /restx /rest/buckets /operator /operator/ /s3
/s3/default /s3/default?cors /iam /iam/x /links /links/x /nowhere /%72est/buckets
"""


class Case(NamedTuple):
    """Requests with each of some methods. `variant` describes the body or the additional header lines."""

    caller: str
    methods: str
    target: str
    body: Any = None
    variant: str = ""
    headers: str = ""


def routing() -> Iterator[Case]:
    for path in API_PATHS.split():
        yield Case("root", METHODS, path)
        yield Case("root's session", "GET HEAD PUT", f"/console/api/operator{path}")
    for path in (*HEALTH_PATHS.split(), *PAGES.split()):
        yield Case("nobody", METHODS, path)
    for path in CALLS.split():
        yield Case("root's session", METHODS, f"/console/api{path}")
        for caller in ("root", "no session"):
            yield Case(caller, "GET POST", f"/console/api{path}")
    yield Case("nobody", "OPTIONS", "*")
    yield Case("root", "GET", "http://example.org/status")


def credentials() -> Iterator[Case]:
    for path in ("/status", "/metrics", "/metrics/", "/users", "/keys/NOKEY", "/access/check", "/nowhere"):
        for caller in ("nobody", "wrong secret", "unknown key", "other scheme", "ann", "root by Basic", "token"):
            yield Case(caller, "GET HEAD OPTIONS POST", path)
        for caller in ("ann's session", "wrong session", "other origin"):
            yield Case(caller, "GET POST", f"/console/api/operator{path}")
    yield Case("no session", "POST", "/console/api/session", ANN | {"secret_key": "wrong"}, "wrong secret")


def headers_and_queries() -> Iterator[Case]:
    for path in ("/status", "/users", "/minio/health/live", "/console/"):
        yield Case("root", "GET", path, None, "two ranges", "range: bytes=0-1\r\nrange: bytes=0-1\r\n")
        yield Case("root", "GET", path, None, "a header in Latin-1", "x-other: \xe9\r\n")
        yield Case("root", "GET", path, None, "a long idempotency key", f"idempotency-key: {'k' * 300}\r\n")
        for host in ("a..b", "[::1]:1", "x" * 80):
            yield Case("root", "GET", path, None, f"host {host[:8]}", f"host: {host}\r\n")
    yield Case("root", "GET", "/metrics", None, "OpenMetrics", "accept: application/openmetrics-text\r\n")
    yield Case("nobody", "GET HEAD", "/console/", None, "gzip", "accept-encoding: gzip\r\n")
    for query in ("x=1", "limit=0", "limit=1", "limit=1&limit=1", "after=%ff", "after=b", "details=1", "details=true"):
        yield Case("root", "GET POST", f"/users?{query}")
    for query in ("since=0", "since=x", "x=1"):
        yield Case("root's session", "GET", f"/console/api/operator/traffic?{query}")
    for query in ("", "&user=ann", "&user=nobody", "&access_key=ANNKEY", "&aws:SourceIp=192.0.2.1", "&x=1"):
        yield Case("root", "POST", f"/access/explain?action=s3:GetObject&resource=default/k{query}")
    for query in ("", "?bucket=default", "?bucket=nowhere", "?x=1"):
        yield Case("root", "POST", f"/access/check{query}", POLICY, "a policy")


def bodies() -> Iterator[Case]:
    """A list is sent in chunks. A number is a length that is announced, with none of its bytes sent."""
    variants = {"not JSON": b"\xff{", "other field": {"x": 1}, "1 GiB": 1024 * MIB, "chunks": [b" " * 512 * KIB] * 9}
    for variant, body in variants.items():
        yield Case("nobody", "POST", "/users", body, variant)
        yield Case("root", "PUT", "/keys/ANNKEY", body, variant)
        for path in ("/users", "/status", "/access/check", "/access/explain?action=s3:ListAllMyBuckets"):
            yield Case("root", "POST", path, body, variant)
        for path in ("/session", "/links", "/iam", "/s3/default?delete", "/operator/users"):
            yield Case("root's session", "POST", f"/console/api{path}", body, variant)


def changes() -> Iterator[Case]:
    for caller, prefix in (("root", ""), ("root's session", "/console/api/operator")):
        yield Case(caller, "POST", f"{prefix}/users", {"name": "b@b", "email": "b@example.org", **READ}, "new")
        yield Case(caller, "POST", f"{prefix}/users", {"name": "b@b"}, "again")
        key = {"access_key": "BKEY", "expires": "2999-01-01T00:00Z", **READ, "rights": ["all"]}
        yield Case(caller, "POST", f"{prefix}/users/b%40b/keys", key, "more permissions than the user")
        yield Case(caller, "PUT", f"{prefix}/users/b@b", READ, "permissions")
        yield Case(caller, "PUT", f"{prefix}/keys/%42KEY", {"active": False}, "inactive")
        yield Case(caller, "DELETE", f"{prefix}/keys/BKEY")
        yield Case(caller, "DELETE", f"{prefix}/users/%62%40b")
    place = "/console/api/rest/buckets/default/objects/a//%2F%25"
    yield Case("root's session", "PUT", place, [b"x" * 512 * KIB] * 6, "3 MiB")
    yield Case("root's session", "HEAD GET DELETE", place)
    yield Case("root's session", "POST", "/console/api/links", {"bucket": "default", "key": "k"}, "a link")
    yield Case("root's session", "POST", "/console/api/iam", {"Action": "ListGroups"}, "ListGroups")
    yield Case("nobody", "POST", "/last")


class Client:
    """Sends each request on a connection of its own, as bytes that no HTTP client would tidy up."""

    def __init__(self, port: int) -> None:
        self._port = port
        self.callers = {
            "nobody": "",
            "root": f"authorization: Bearer {ACCESS}:{SECRET}\r\n",
            "root by Basic": f"authorization: Basic {base64.b64encode(f'{ACCESS}:{SECRET}'.encode()).decode()}\r\n",
            "ann": f"authorization: Bearer ANNKEY:{ANN['secret_key']}\r\n",
            "wrong secret": f"authorization: Bearer {ACCESS}:wrong\r\n",
            "unknown key": "authorization: Bearer NOKEY:wrong\r\n",
            "other scheme": "authorization: Digest x\r\n",
            "no session": "x-console: 1\r\n",
        }

    async def prepare(self, cluster: WholeCluster) -> None:
        """Add a user, and obtain the credentials that differ between runs."""
        await self.send("POST", Case("root", "", "/users", {"name": "ann", **ANN, **READ}))
        await self.sign_in()
        key_file = cluster.config.path(cluster.config.identity.cluster_key)
        key_file.parent.mkdir(exist_ok=True)
        key_file.write_text("ab" * 32)
        key_file.chmod(0o600)
        self.callers["token"] = f"authorization: Bearer {derive_metrics_tokens(cluster.config)[0]}\r\n"

    async def sign_in(self) -> None:
        for name, key in (("ann", ANN), ("root", {"access_key": ACCESS, "secret_key": SECRET})):
            head, _ = await self.send("POST", Case("no session", "", "/console/api/session", key))
            cookie = re.search("set-cookie: ([^;]+)", head)[1]
            self.callers[f"{name}'s session"] = f"x-console: 1\r\ncookie: {cookie}\r\n"
        self.callers["wrong session"] = self.callers["root's session"].replace("=", "=x", 1)
        self.callers["other origin"] = self.callers["root's session"] + "sec-fetch-site: same-site\r\n"

    async def send(self, method: str, case: Case) -> tuple[str, bytes]:
        """The head and the body of the response."""
        body, head = case.body, f"{method} {case.target} HTTP/1.1\r\nconnection: close\r\n{self.callers[case.caller]}"
        head += case.headers if case.headers.startswith("host") else f"host: example.org\r\n{case.headers}"
        if isinstance(body, dict):
            body = json.dumps(body).encode()
        if isinstance(body, list):
            head += "transfer-encoding: chunked\r\n"
            body = b"".join(b"%x\r\n%b\r\n" % (len(piece), piece) for piece in [*body, b""])
        elif isinstance(body, int):
            head, body = f"{head}content-length: {body}\r\n", b""
        elif body is not None:
            head += f"content-length: {len(body)}\r\n"
        async with await trio.open_tcp_stream("127.0.0.1", self._port) as stream, trio.open_nursery() as nursery:
            nursery.start_soon(_send_until_refused, stream, f"{head}\r\n".encode("latin-1") + (body or b""))
            received = b"".join([data async for data in stream])
            nursery.cancel_scope.cancel()
        returned, _, content = received.partition(b"\r\n\r\n")
        return returned.decode(), content


async def _send_until_refused(stream: trio.SocketStream, data: bytes) -> None:
    try:
        await stream.send_all(data)
    except trio.BrokenResourceError:
        return


MASKS = {
    r'"(request_id|created|used|id|secret_key|url)":"[^"]*"': r'"\1":"*"',
    r'"(expires_s|revision)":\d+': r'"\1":0',
    r"\b[A-Z0-9]{20}\b": "KEY",
    r"\b\d{12}\b": "ACCOUNT",
    r"\b[0-9a-f]{64}\b": "ID",
    r"(x-request-id|date|etag|last-modified|x-revision): .*": r"\1: *",
    r"(trilith-\S+?)=[^;]+;": r"\1=*;",
    r"content-security-policy: default-src 'none';.*img-src 'self' data:([^;]*);.*": r"policy with objects at\1",
    r"x-frame-options: DENY\nreferrer-policy: no-referrer\n(cross-origin-\w+-policy: same-origin\n){2}": "isolated\n",
}


def masked(text: str, method: str, path: str) -> str:
    """The text without what differs between runs, and without the request's own method and path."""
    for pattern, mask in MASKS.items():
        text = re.sub(pattern, mask, text)
    for shown in (path, path.removeprefix("/console/api/operator")):
        text = text.replace(f"'{shown}'", "PATH")
    return text.replace(f"{method} is not", "METHOD is not")


def outcome(method: str, path: str, head: str, body: bytes, logged: Any, audited: Any) -> dict[str, Any]:
    """What is compared. Sizes are checked here, and only the names of the status's fields are kept."""
    status, *headers = head.split("\r\n")
    length = re.search(r"content-length: (\d+)", head)
    if length and method != "HEAD":
        assert int(length[1]) == len(body) == (logged or {}).get("bytes", len(body))
    if length and length[1] != "0" and "x-version" not in head and "accept-ranges" not in head:
        headers[headers.index(length[0])] = "content-length: *"
    if "allow: " in head and "x-error-code" not in head:  # Quart lists the methods of a health check in any order
        headers = [f"allow: {sorted(line[7:].split(', '))}" if line.startswith("allow") else line for line in headers]
    text = body.decode() if "application/json" in head else "*" if body else ""
    if '"cluster_id"' in text:
        text = " ".join(dict.fromkeys(re.findall(r'"(\w+)":', text)))

    def line(fields: Any, *varying: str) -> str | None:
        own = {name: value for name, value in (fields or {}).items() if name not in ("time", "request_id", *varying)}
        shown = " ".join(f"{name}={'*' if value in (method, path) else value}" for name, value in own.items())
        return masked(shown, method, path) or None

    return {
        "status": int(status.split()[1]),
        "headers": masked("\n".join(headers), method, path).replace("\n", " | "),
        "body": masked(text, method, path),
        "log": line(logged, "ms", "bytes", "role", "node", "pid", "event", "level", "part"),
        "audit": line(audited),
    }


def by_request_id(text: str) -> dict[str, Any]:
    lines = [json.loads(line) for line in text.splitlines() if '"method":' in line and line.endswith("}")]
    return {line["request_id"]: line for line in lines}


@pytest.mark.slow
async def test_responses_and_logs_are_those_of_the_release(capfd: pytest.CaptureFixture[str]) -> None:
    responses = {}
    async with running_cluster() as cluster, served(cluster, operator=True) as access:
        client = Client(int(access.endpoint.rpartition(":")[2]))
        await client.prepare(cluster)
        for case in (*routing(), *credentials(), *headers_and_queries(), *bodies(), *changes()):
            for method in case.methods.split():
                name = f"{case.caller}: {method} {case.target} {case.variant}".strip()
                responses[name] = (method, case.target.partition("?")[0], *await client.send(method, case))
                if method == "DELETE" and "set-cookie" in responses[name][2]:  # that has ended the session
                    await client.sign_in()
        audit_file = cluster.config.path("audit") / "api-1.jsonl"
        await until(lambda: audit_file.exists() and "/last" in audit_file.read_text())
        audited, logged = by_request_id(audit_file.read_text()), by_request_id(capfd.readouterr().err)
    found = {}
    for name, (method, path, head, body) in responses.items():
        request_id = "".join(re.findall(r"x-request-id: (\w+)", head))
        assert {*re.findall(rb'"request_id":"(\w*)"', body)} <= {request_id.encode()}, name
        found[name] = outcome(method, path, head, body, logged.get(request_id), audited.get(request_id))
    if os.environ.get("TRILITH_RECORD"):
        record(found)
    expected = {name: entry["outcome"] for entry in json.loads(RECORDED.read_text()) for name in entry["requests"]}
    assert found.keys() == expected.keys()
    assert {name: (expected[name], each) for name, each in found.items() if each != expected[name]} == {}


def record(found: dict[str, Any]) -> None:
    requests = defaultdict(list)
    for name, each in found.items():
        requests[json.dumps(each)].append(name)
    entries = (f'{{"requests": {json.dumps(names)},\n "outcome": {each}}}' for each, names in requests.items())
    RECORDED.write_text("[\n" + ",\n".join(entries) + "\n]\n")
