"""nginx and HAProxy with the files of docs/examples, in front of a cluster (docs/run/tls.md).

The tests change only what an installation changes: addresses, host names and paths. The first two hosts of a file are
the cluster's API process. The third host refuses connections, so each test also runs with a host that is down.
"""

import http.client
import json
import tempfile
from pathlib import Path
from urllib.parse import quote

import pytest

from tests.clients.environments import environment
from tests.clients.programs import Programs
from tests.clients.proxies import (
    CLIENT_ADDRESS,
    REPOSITORY,
    Proxy,
    bucket,
    proxied,
    proxy,
)
from tests.clients.scenarios.steps import KEYS, MIB, content, new_name
from tests.manual import runs, steps
from tests.polling import block_until
from tests.probe.mounted_drives import Drives
from tests.probe.transcripts import Terminal

__all__ = ["bucket", "proxied", "proxy"]  # fixtures


pytestmark = pytest.mark.clients


@pytest.mark.parametrize(
    ("scenario", "host"),
    [
        ("boto3_core", "localhost"),
        ("boto3_core", "s3.localhost"),  # virtual-host style
        ("boto3_transfers", "localhost"),  # multipart uploads, presigned URLs and forms
        ("boto3_current", "localhost"),  # aws-chunked bodies with a checksum in the trailer
    ],
)
def test_boto3_does_everyday_work(proxy: Proxy, scenario: str, host: str) -> None:
    environ = dict.fromkeys(("AWS_CA_BUNDLE", "SSL_CERT_FILE"), str(proxy.folder / "fullchain.pem"))
    line = (environment("aws"), "-m", f"tests.clients.scenarios.{scenario}", proxy.url("", host))
    with tempfile.TemporaryDirectory(prefix="trilith-client-") as folder:
        Programs(proxy.store, Path(folder))(*line, timeout_s=300, cwd=REPOSITORY, environ=environ)


@runs("docs/run/tls.md", "trilith login")
def test_the_command_logs_in_with_both_names(proxy: Proxy, tmp_path: Path) -> None:
    replace = {f"https://{name}.example.com": proxy.url("", f"{name}.localhost") for name in ("s3", "console")}
    trust = {"SSL_CERT_FILE": str(proxy.folder / "fullchain.pem")}
    with Drives(tmp_path) as namespace, Terminal(tmp_path, replace, env=trust, enter=namespace.enter) as terminal:
        terminal.prepare("echo 127.0.0.1 s3.localhost console.localhost > hosts", "mount --bind hosts /etc/hosts")
        [login] = steps("docs/run/tls.md", "trilith login")
        terminal.log_in(login, proxy.store.access.access_key, proxy.store.access.secret_key)
        assert "leader" in terminal.prepare("trilith ls default && trilith status")


def test_odd_keys_arrive_unchanged_in_signed_and_presigned_requests(proxy: Proxy, bucket: str) -> None:
    for key in (*KEYS, "/leading", "trailing/", "../up", "%2F", "back\\slash", "new\nline", "é" * 512):
        url = f"{bucket}/{quote(key)}"
        assert proxy.signed("PUT", url, key.encode())[0] == 200, key
        assert proxy.send("GET", proxy.presign("GET", url))[::2] == (200, key.encode())
        assert proxy.send("PUT", proxy.presign("PUT", url), b"replaced")[0] == 200, key
        assert proxy.signed("GET", url)[::2] == (200, b"replaced")


@pytest.mark.parametrize("chunked", [False, True], ids=["content-length", "chunked"])
def test_a_large_object_is_stored_in_one_request(proxy: Proxy, bucket: str, chunked: bool) -> None:
    pieces = [content(MIB, seed) for seed in range(40)]
    body = b"".join(pieces)
    access = proxy.store.access
    url = proxy.url(f"/buckets/{bucket.rpartition('/')[2]}/objects/large")  # S3 requires the length, REST does not
    bearer = {"Authorization": f"Bearer {access.access_key}:{access.secret_key}"}
    assert proxy.send("PUT", url, iter(pieces) if chunked else body, bearer)[0] == 201
    assert proxy.signed("GET", f"{bucket}/large")[2] == body


def test_many_long_and_odd_headers_pass_in_both_directions(proxy: Proxy, bucket: str, monkeypatch) -> None:
    monkeypatch.setattr(http.client, "_MAXHEADERS", 1000)
    metadata = {f"x-amz-meta-{name}": "v" for name in ("a_b", "a.b", *range(400))}
    tags = "&".join(f"{number}={quote('鍵' * 256)}" for number in range(10))
    assert proxy.signed("PUT", f"{bucket}/key", b"body", {**metadata, "x-amz-tagging": tags})[0] == 200
    status, headers, _ = proxy.signed("GET", f"{bucket}/key")
    assert (status, {name: headers[name] for name in metadata}) == (200, metadata)


def test_the_connection_of_a_refused_upload_is_not_reused_without_its_body(proxy: Proxy) -> None:
    head = b"PUT /default/key HTTP/1.1\r\nHost: localhost\r\nContent-Length: 100000\r\nExpect: 100-continue\r\n\r\n"
    with proxy.connect("localhost") as connection, connection.makefile("rb") as response:
        connection.sendall(head)
        status, headers = response.readline().split()[1], http.client.parse_headers(response)
    assert (status, headers["Connection"]) in ((b"100", None), (b"403", "close"))


def test_objects_are_not_compressed(proxy: Proxy, bucket: str) -> None:
    page = b"<p>text</p>" * 1000
    assert proxy.signed("PUT", f"{bucket}/page", page, {"Content-Type": "text/html"})[0] == 200
    assert proxy.signed("GET", f"{bucket}/page", headers={"Accept-Encoding": "gzip"})[2] == page


def test_policies_see_the_address_of_the_client_and_its_tls(proxy: Proxy, bucket: str) -> None:
    name, forged = bucket.rpartition("/")[2], "127.0.0.77"
    statements = [
        {
            "Effect": "Allow",
            "Principal": "*",
            "Action": "s3:GetObject",
            "Resource": f"arn:aws:s3:::{name}/{address}",
            "Condition": {"IpAddress": {"aws:SourceIp": address}, "Bool": {"aws:SecureTransport": "true"}},
        }
        for address in (CLIENT_ADDRESS, "127.0.0.1", forged)
    ]
    policy = json.dumps({"Version": "2012-10-17", "Statement": statements}).encode()
    assert proxy.signed("PUT", f"{bucket}?policy", policy)[0] == 204
    headers = {"X-Forwarded-For": forged, "X-Forwarded-Proto": "http"}
    for address, status in ((CLIENT_ADDRESS, 200), ("127.0.0.1", 403), (forged, 403)):
        assert proxy.signed("PUT", f"{bucket}/{address}", b"body")[0] == 200
        assert proxy.send("GET", f"{bucket}/{address}", headers=headers)[0] == status, address


def test_the_log_of_the_proxy_has_no_signature(proxy: Proxy, bucket: str) -> None:
    log = proxy.folder / "trilith.log"  # also has the errors for the host that is down
    assert proxy.send("GET", proxy.presign("GET", f"{bucket}/logged"))[0] == 404
    block_until(lambda: b"/logged" in log.read_bytes())
    assert b"Signature" not in log.read_bytes()


def test_the_console_has_its_own_host_name_and_a_secure_cookie(proxy: Proxy) -> None:
    access = proxy.store.access
    keys = json.dumps({"access_key": access.access_key, "secret_key": access.secret_key}).encode()
    url = proxy.url("/console/api/session", "console.localhost")
    status, headers, _ = proxy.send("POST", url, keys, {"x-console": "1", "Content-Type": "application/json"})
    assert status == 200
    assert headers["Set-Cookie"].endswith("; Secure")
    cookie = {"x-console": "1", "Cookie": headers["Set-Cookie"].partition(";")[0]}
    url = proxy.url(f"/console/api/rest/buckets/default/objects/{new_name('file')}", "console.localhost")
    assert proxy.send("PUT", url, content(2 * MIB), cookie)[0] == 201


def test_only_nginx_refuses_a_path_that_leads_above_the_root(proxy: Proxy, bucket: str) -> None:
    is_nginx = (proxy.folder / "nginx.conf").exists()
    assert proxy.signed("PUT", f"{bucket}/../../a", b"body")[0] == (400 if is_nginx else 200)
