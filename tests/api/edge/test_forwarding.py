"""An edge answers as its origin does, and the origin sees the client as the edge has seen it."""

import ssl
from contextlib import closing
from io import BytesIO
from random import Random

import pytest
import trio
from botocore.config import Config
from botocore.session import Session

from api.protocols.origin.protocol import CALL, CLIENT, CREDENTIAL, GetBlocks, GetReferences, References, decode, encode
from api.protocols.s3.protocol import long_responses
from api.runtime.server.connection_limits import tls_context
from api.runtime.server.sockets import bind, socket_address_of
from cluster.limits import KIB
from metaraft.protocol.commands.edges import RemoveEdge
from tests.api.edge.running_edge import add_edge, allow_everybody, running_edge, silent_socket
from tests.api.protocols.s3.published_site import HOST, publish
from tests.api.protocols.s3.signed_client import Client
from tests.api.whole_cluster import ACCESS, KEY, SECRET, running_cluster
from tests.clients.brokers.servers import certificate
from tests.polling import TIMEOUT_S

DATA = Random(1).randbytes(300 * KIB + 7)
PER_REQUEST = {"date", "x-request-id", "x-amz-request-id", "cache-status", "via", "age"}


def comparable(response):
    headers = {name: value for name, value in response.headers.items() if name not in PER_REQUEST}
    return response.status, headers, response.body.replace(response.headers["x-request-id"].encode(), b"")


async def upload_in_parts(client, target, *parts):
    """A part is its bytes, or the headers of a copy."""
    upload, listed = (await client("POST", f"{target}?uploads")).value("UploadId"), ""
    for number, part in enumerate(parts, 1):
        body, headers = (part, {}) if isinstance(part, bytes) else (b"", part)
        stored = await client("PUT", f"{target}?partNumber={number}&uploadId={upload}", body, headers)
        etag = stored.headers.get("etag") or stored.value("ETag")
        listed += f"<Part><PartNumber>{number}</PartNumber><ETag>{etag}</ETag></Part>"
    body = f"<CompleteMultipartUpload>{listed}</CompleteMultipartUpload>".encode()
    return await client("POST", f"{target}?uploadId={upload}", body)


@pytest.mark.exhaustive
async def test_each_response_equals_that_of_the_origin(tmp_path):
    async with running_cluster() as cluster, running_edge(cluster, tmp_path) as edge:
        direct, near = Client(cluster, ACCESS, SECRET), Client(edge, ACCESS, SECRET)
        versioning = b"<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>"
        assert (await near("PUT", "/default?versioning", versioning)).status == 200
        old = (await near("PUT", "/default/a", DATA[::-1])).headers["x-amz-version-id"]
        described = {"x-amz-meta-who": "Zoë", "cache-control": "no-cache", "x-amz-checksum-algorithm": "CRC32"}
        etag = (await near("PUT", "/default/a", DATA, described)).headers["etag"]
        await near("PUT", "/default/small", b"inline")
        await near("PUT", "/default/empty")
        await near("PUT", "/default/sealed", DATA, {"x-amz-server-side-encryption": "AES256"})
        copied = {"x-amz-copy-source": "/default/a", "x-amz-copy-source-range": "bytes=70000-200000"}
        assert (await upload_in_parts(near, "/default/parts", DATA * 18, copied)).value("ETag")
        cases = [
            ("/default/a", {}, "fwd=miss"),
            ("/default/a", {"x-amz-checksum-mode": "ENABLED"}, "detail=hit"),
            ("/default/a", {"range": "bytes=65535-65536"}, "detail=hit"),
            ("/default/a", {"range": "bytes=-1", "if-range": etag}, "detail=hit"),
            ("/default/a", {"range": "bytes=999999-"}, "fwd=bypass"),
            ("/default/a", {"if-none-match": etag}, "fwd=bypass"),
            ("/default/a", {"if-match": '"other"'}, "fwd=bypass"),
            ("/default/a?response-content-type=text%2Fplain", {}, "detail=hit"),
            (f"/default/a?versionId={old}", {"range": "bytes=100000-100009"}, "fwd=miss"),
            (f"/default/a?versionId={old}", {}, "fwd=partial"),
            ("/default/parts?partNumber=2", {}, ""),
            ("/default/parts", {"range": f"bytes={len(DATA) * 18 - 5}-"}, ""),
            ("/default/small", {}, "fwd=bypass"),
            ("/default/empty", {}, "fwd=bypass"),
            ("/default/sealed", {}, "fwd=bypass"),
            ("/default/none", {}, "fwd=bypass"),
            ("/default?list-type=2", {}, "fwd=bypass"),
        ]
        for target, headers, cached in cases:
            for method in ("HEAD", "GET"):
                got = await near(method, target, headers=headers)
                assert comparable(got) == comparable(await direct(method, target, headers=headers)), (target, headers)
            assert got.headers["cache-status"].startswith("near; ")
            assert cached in got.headers["cache-status"], (target, headers)
            assert got.headers["x-request-id"] == got.headers["x-amz-request-id"]
        for method, target, key in (
            ("GET", near.presign("GET", "/default/a"), None),
            ("GET", "/default/a", None),
            ("GET", "/buckets/default/objects/a", KEY),
            ("GET", "/buckets/default/objects", KEY),
            ("OPTIONS", "*", None),
        ):
            got = await edge.call(method, target, key=key)
            assert comparable(got) == comparable(await cluster.call(method, target, key=key)), target
        assert (await near("DELETE", "/default/a")).status == 204
        assert (await near("GET", "/default/a")).code == "NoSuchKey"


async def test_websites_and_coded_buckets_are_cached(tmp_path):
    async with running_cluster(chunkds=3) as cluster, running_edge(cluster, tmp_path) as edge:
        await publish(cluster, index="index.html", error="404.html")
        await cluster.put("/buckets/site/objects/404.html", DATA[:9000])
        for cached in ("fwd=miss", "detail=hit"):
            page = await edge.call("GET", "/none", headers={"host": HOST}, key=None)
            assert (page.status, page.body) == (404, DATA[:9000])
            assert page.headers["cache-status"].endswith(cached)
        await cluster.put("/buckets/coded", b'{"coded": "2+1"}')
        await cluster.put("/buckets/coded/objects/a", DATA * 5)
        await cluster.stop("chunk-1")
        for cached in ("fwd=miss", "detail=hit"):
            got = await edge.get("/buckets/coded/objects/a")
            assert (got.body, got.headers["age"]) == (DATA * 5, "0")
            assert got.headers["cache-status"].endswith(cached)


async def test_uploads_pass_in_each_framing(tmp_path):
    async with running_cluster() as cluster, running_edge(cluster, tmp_path) as edge:
        near = Client(edge, ACCESS, SECRET)
        assert (await near.chunks("/default/signed", [DATA[:70000], DATA[70000:]], size=len(DATA))).status == 200
        assert (await edge.call("PUT", "/objects/chunked", [DATA[:5], DATA[5:]])).status == 201
        for name in ("signed", "chunked"):
            assert (await cluster.get(f"/objects/{name}")).body == DATA
        assert (await edge.call("PUT", "/default/refused", DATA * 20, key=None)).code == "AccessDenied"

        for authorization, status in ((KEY["authorization"], b"100"), ("Bearer a:b", b"401")):
            async with await edge.connect() as stream:
                head = f"PUT /objects/a HTTP/1.1\r\nHost: test\r\nAuthorization: {authorization}\r\n"
                await stream.send_all(f"{head}Expect: 100-continue\r\nContent-Length: 2\r\n\r\n".encode())
                assert (await stream.receive_some())[9:12] == status
                if status == b"100":
                    await stream.send_all(b"ok")
                    assert (await stream.receive_some())[9:12] == b"201"

        async with await edge.connect() as stream:
            head = f"PUT /objects/cut HTTP/1.1\r\nHost: test\r\nAuthorization: {KEY['authorization']}\r\n"
            await stream.send_all(f"{head}Transfer-Encoding: chunked\r\n\r\n2\r\nok\r\n".encode())
            await stream.send_eof()
            assert b"IncompleteBody" in await stream.receive_some()
        assert (await cluster.get("/objects/cut")).status == 404


async def test_a_head_that_the_origin_sends_slowly_is_passed_on_as_it_comes(tmp_path, monkeypatch):
    async with running_cluster() as cluster, running_edge(cluster, tmp_path) as edge:
        near = Client(edge, ACCESS, SECRET)
        await near("PUT", "/default/a", DATA)
        monkeypatch.setattr(long_responses, "RESPONSE_DELAY_S_MAX", 0)
        monkeypatch.setattr(long_responses, "KEEPALIVE_S", 0.01)
        handle, may_end = cluster.apps.s3.long_responses.handle, trio.Event()

        async def after_event(work):
            await may_end.wait()
            return await work()

        slowed = lambda exchange, work: handle(exchange, lambda: after_event(work))  # noqa: E731
        monkeypatch.setattr(cluster.apps.s3.long_responses, "handle", slowed)
        signed = near.sign("PUT", "/default/b", "UNSIGNED-PAYLOAD", {"x-amz-copy-source": "/default/a"}, "test")
        lines = "".join(f"{name}: {value}\r\n" for name, value in signed.headers.items())
        async with await edge.connect() as stream:
            await stream.send_all(f"PUT /default/b HTTP/1.1\r\n{lines}\r\n".encode())
            received = b""
            while not received.endswith(b"\r\n0\r\n\r\n"):
                received += await stream.receive_some()
                if b"x-in-progress" in received:
                    may_end.set()
        assert b"<CopyObjectResult" in received.partition(b"\r\n\r\n")[2]


async def test_policies_see_the_client_as_the_edge_does_and_no_forged_header(tmp_path):
    async with running_cluster() as cluster, running_edge(cluster, tmp_path) as edge:
        await cluster.put("/objects/a", DATA)
        await allow_everybody(cluster, {"IpAddress": {"aws:SourceIp": "127.0.0.7/32"}})
        forged = {CLIENT: "127.0.0.7 https 1.3", "x-forwarded-for": "127.0.0.7", "x-forwarded-proto": "https"}
        assert (await edge.call("GET", "/default/a", key=None, source="127.0.0.7")).body == DATA
        proxied = {"x-forwarded-for": "203.0.113.7"}
        assert (await edge.call("GET", "/default/a", headers=proxied, key=None, source="127.0.0.7")).status == 403
        for target in (edge, cluster):
            assert (await target.call("GET", "/default/a", headers=forged, key=None)).code == "AccessDenied"
        claimed = await cluster.call("GET", "/default/a", headers={**forged, CREDENTIAL: "near:guess"}, key=None)
        assert claimed.code == "InvalidEdgeToken"
        await allow_everybody(cluster, {"Bool": {"aws:SecureTransport": "true"}})
        assert (await edge.call("GET", "/default/a", headers=forged, key=None, source="127.0.0.7")).status == 403


@pytest.mark.exhaustive
async def test_tls_to_the_client_and_to_an_origin_that_needs_the_key_or_a_trusted_certificate(tmp_path):
    pem, server = certificate(tmp_path, "own"), tls_context(str(tmp_path / "own.pem"), "")
    trust = ssl.create_default_context(cadata=pem)
    trust.verify_flags &= ~ssl.VERIFY_X509_STRICT
    async with running_cluster() as cluster:
        await allow_everybody(cluster, {"NumericGreaterThan": {"s3:TlsVersion": "1.2"}})
        async with running_edge(
            cluster, tmp_path, origin_tls=server, certificates=pem, tls=server, trust=trust
        ) as edge:
            assert (await edge.call("PUT", "/objects/a", DATA)).status == 201
            assert (await edge.call("PUT", "/default/a", DATA * 20, key=None)).code == "AccessDenied"
            assert (await edge.call("GET", "/default/a", key=None)).body == DATA
        async with running_edge(cluster, tmp_path, name="unknown", secret="x", origin_tls=server) as edge:
            assert (await edge.get("/objects/a")).json["code"] == "OriginUnreachable"
            assert "certificate verify failed" in edge.upstream.hosts[0].failure


async def test_a_client_gets_no_reference_no_block_and_no_credential(tmp_path):
    async with running_cluster() as cluster, running_edge(cluster, tmp_path) as edge:
        await cluster.put("/objects/a", DATA)
        own = {CREDENTIAL: edge.token.credential}
        references = decode((await cluster.get("/objects/a", **own, **{CLIENT: "10.0.0.1 http"})).body, References)
        ticket = references.chunks[0].ticket

        async def call(target, name, message, headers):
            return await target.call("POST", "/", encode(message), {CALL: name, **headers}, key=None)

        assert (await call(cluster, "blocks", GetBlocks(ticket, 0, 5), own)).body.endswith(DATA)
        other = {CREDENTIAL: f"other:{await add_edge(cluster, 'other')}"}
        for target, name, message, headers in (
            (cluster, "blocks", GetBlocks(ticket, 0, 5), {}),
            (edge, "blocks", GetBlocks(ticket, 0, 5), own),
            (cluster, "blocks", GetBlocks(ticket, 0, 5), other),
            (cluster, "blocks", GetBlocks(ticket[:-1] + b"\x07", 0, 5), own),
            (cluster, "blocks", GetBlocks(references.ticket, 0, 5), own),
            (cluster, "blocks", GetBlocks(ticket, 0, 6), own),
            (cluster, "references", GetReferences(ticket, 0), own),
            (cluster, "references", GetReferences(references.ticket, len(DATA)), own),
            (cluster, "other", GetReferences(references.ticket, 0), own),
        ):
            assert (await call(target, name, message, headers)).status >= 400, (name, message, headers)
        copied = {"x-amz-copy-source": "/default/a", "x-amz-copy-source-range": "bytes=70000-140000"}
        await upload_in_parts(Client(cluster, ACCESS, SECRET), "/default/excerpt", copied)
        (excerpt,) = decode(
            (await cluster.get("/objects/excerpt", **own, **{CLIENT: "::1 http"})).body, References
        ).chunks
        for first, stop, status in ((1, 3, 200), (0, 3, 400), (1, 4, 400)):
            assert (await call(cluster, "blocks", GetBlocks(excerpt.ticket, first, stop), own)).status == status
        cluster.apps.edge_gate.chunks.tickets.now = lambda: 2**40
        assert b"expired" in (await call(cluster, "blocks", GetBlocks(ticket, 0, 5), own)).body

        echoed = await Client(edge, ACCESS, SECRET)("GET", "/default/a", headers={CREDENTIAL: "x"})
        assert echoed.status >= 400
        assert edge.token.secret not in repr(echoed.headers) + echoed.body.decode()


async def test_a_removed_edge_serves_nothing_from_its_cache(tmp_path):
    async with running_cluster() as cluster, running_edge(cluster, tmp_path) as edge:
        await cluster.put("/objects/a", DATA)
        assert (await edge.get("/objects/a")).body == DATA
        await cluster.apps.meta.commit(RemoveEdge("near"), deadline=trio.current_time() + TIMEOUT_S)
        for method, body in (("GET", None), ("PUT", b"new")):
            got = await edge.call(method, "/objects/a", body)
            assert (got.status, got.json["code"]) == (503, "EdgeRefused")
        assert (await edge.call("GET", "/minio/health/ready", key=None)).status == 503
        assert (await cluster.get("/objects/a")).body == DATA


@pytest.mark.parametrize("status", [200, 403])
async def test_a_decision_of_an_origin_that_ignores_edges_is_not_passed_on(tmp_path, status):
    async def ignoring(_scope, _receive, send):
        await send({"type": "http.response.start", "status": status, "headers": [(b"content-length", b"0")]})
        await send({"type": "http.response.body"})

    async with running_cluster() as cluster, running_edge(cluster, tmp_path, origin_app=ignoring) as edge:
        assert (await edge.get("/objects/a")).json["code"] == "EdgeRefused"


async def test_the_edge_goes_on_with_another_host_and_says_when_none_is_left(tmp_path):
    with bind("127.0.0.1:0", shared=False) as metrics:
        async with running_cluster() as cluster, running_edge(cluster, tmp_path, hosts=2, metrics_port=metrics) as edge:
            for _ in range(2):  # each host has an idle connection afterwards
                assert (await edge.get("/objects/a")).status == 404
            await edge.hosts[0].kill()
            for number in range(3):
                assert (await edge.call("PUT", f"/objects/{number}", DATA[number:])).status == 201
                assert (await edge.get(f"/objects/{number}")).body == DATA[number:]
            assert (await edge.call("GET", "/minio/health/ready", key=None)).status == 200
            await edge.hosts[1].kill()
            got = await edge.call("GET", "/default/0", key=None)
            assert (got.status, got.code) == (503, "ServiceUnavailable")
            assert edge.hosts[0].address.encode() not in got.body
            checks = [await edge.call("GET", f"/minio/health/{check}", key=None) for check in ("live", "ready")]
            assert [check.status for check in checks] == [200, 503]
            text = (await edge.call("GET", "/metrics", port=metrics.getsockname()[1])).body.decode()
            assert f'trilith_edge_origin_up{{edge="near",origin="{edge.hosts[1].url}"}} 0.0' in text
            assert 'trilith_edge_responses_total{cache="miss",edge="near"} 3.0' in text
            await edge.hosts[0].start()
            assert (await edge.get("/objects/0")).body == DATA


@pytest.mark.exhaustive
async def test_a_read_leaves_a_frozen_host_and_a_write_reports_its_unknown_outcome(tmp_path, monkeypatch):
    with silent_socket() as frozen:
        url = f"http://{socket_address_of(frozen)}"
        async with running_cluster() as cluster, running_edge(cluster, tmp_path, more_origins=(url,)) as edge:
            await cluster.put("/objects/a", DATA)
            working, silent = edge.upstream.hosts
            monkeypatch.setattr(working, "failure", "the frozen host comes first")
            monkeypatch.setattr(working, "record_health", lambda _failure: None)
            statuses = {}

            async def send(method):
                statuses[method] = await edge.call(method, "/objects/a")

            async with trio.open_nursery() as nursery:
                nursery.start_soon(send, "GET")
                nursery.start_soon(send, "DELETE")
            assert silent.is_silent
            assert statuses["GET"].status == 200
            assert statuses["DELETE"].json["code"] == "OutcomeUnknown"


@pytest.mark.exhaustive
async def test_botocore_uploads_with_a_trailer_and_verifies_what_it_downloads(tmp_path):
    certificate(tmp_path, "own")
    tls = tls_context(str(tmp_path / "own.pem"), "")

    def use(port):
        keys = {"aws_access_key_id": ACCESS, "aws_secret_access_key": SECRET, "region_name": "us-east-1"}
        where = {"endpoint_url": f"https://127.0.0.1:{port}", "verify": str(tmp_path / "own.crt")}
        with closing(Session().create_client("s3", config=Config(proxies={}), **keys, **where)) as client:
            client.put_object(Bucket="default", Key="a b/ü", Body=BytesIO(DATA * 9), ChecksumAlgorithm="CRC32")
            for _ in range(2):
                got = client.get_object(Bucket="default", Key="a b/ü", ChecksumMode="ENABLED")
                assert (got["Body"].read(), "ChecksumCRC32" in got) == (DATA * 9, True)
            return got["ResponseMetadata"]["HTTPHeaders"]["cache-status"]

    async with running_cluster() as cluster, running_edge(cluster, tmp_path, tls=tls) as edge:
        assert await trio.to_thread.run_sync(use, edge.port) == "near; fwd=stale; detail=hit"
