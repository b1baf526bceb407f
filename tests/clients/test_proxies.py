"""nginx and HAProxy with the files of docs/examples, in front of a cluster (docs/tls.md).

The tests change only what an installation changes: addresses, host names and paths. The first two hosts of a file are
the cluster's API process. The third host refuses connections, so each test also runs with a host that is down.
"""

import http.client
import json
import re
import socket
import ssl
import subprocess
import tempfile
from collections.abc import Iterable, Iterator
from contextlib import closing, contextmanager
from dataclasses import dataclass
from pathlib import Path
from urllib.parse import quote

import pytest
from botocore.auth import S3SigV4Auth, S3SigV4QueryAuth
from botocore.awsrequest import AWSRequest
from botocore.config import Config
from botocore.credentials import Credentials

from cluster.config import S3Config
from cluster.ports import free_ports
from tests.clients.environments import debian, environment
from tests.clients.programs import Programs
from tests.clients.scenarios.steps import KEYS, MIB, content, new_name
from tests.clients.store import Store, reconfigure, roles_with_https
from tests.folders import DISK, short_folder
from tests.polling import PATIENCE_S, block_until

pytestmark = pytest.mark.clients

REPOSITORY = Path(__file__).parents[2]
CLIENT_ADDRESS = "127.0.0.9"
"""The tests connect from this address, and the proxy from 127.0.0.1."""

NGINX_MAIN = """
daemon off;
master_process off;
pid nginx.pid;
events {}
http {
    gzip on;  # as in the main file of Debian
    access_log off;
    client_body_temp_path body;
    proxy_temp_path proxy;
    fastcgi_temp_path fastcgi;
    uwsgi_temp_path uwsgi;
    scgi_temp_path scgi;
    include nginx.conf;
}
"""


@dataclass
class Proxy:
    """A running proxy, and a client that sends paths and headers to it unchanged."""

    store: Store
    folder: Path
    port: int

    def url(self, path: str, host: str = "s3.localhost") -> str:
        return f"https://{host}:{self.port}{path}"

    def connect(self, host: str) -> ssl.SSLSocket:
        context = ssl.create_default_context(cafile=self.folder / "fullchain.pem")
        plain = socket.create_connection(("127.0.0.1", self.port), PATIENCE_S, (CLIENT_ADDRESS, 0))
        return context.wrap_socket(plain, server_hostname=host)

    def send(self, method: str, url: str, body: bytes | Iterable[bytes] = b"", headers: dict[str, str] | None = None):
        """Send a request; returns the status, headers and body. A body that is not bytes is sent in HTTP chunks."""
        host, _, target = url.removeprefix("https://").partition("/")
        with closing(http.client.HTTPConnection(host)) as connection:
            connection.sock = self.connect(host.partition(":")[0])
            connection.request(method, f"/{target}", body or None, headers or {})
            response = connection.getresponse()
            return response.status, response.headers, response.read()

    def signed(self, method: str, url: str, body: bytes | Iterable[bytes] = b"", headers: dict[str, str] | None = None):
        """Send a request with a signature of the root key in its headers."""
        request = AWSRequest(method, url, headers)
        request.context["client_config"] = Config(s3={"payload_signing_enabled": False})
        S3SigV4Auth(self._credentials, "s3", "us-east-1").add_auth(request)
        return self.send(method, url, body, dict(request.headers))

    def presign(self, method: str, url: str) -> str:
        request = AWSRequest(method, url)
        S3SigV4QueryAuth(self._credentials, "s3", "us-east-1", expires=600).add_auth(request)
        return request.url

    @property
    def _credentials(self) -> Credentials:
        return Credentials(self.store.access.access_key, self.store.access.secret_key)


@pytest.fixture(scope="module")
def proxied() -> Iterator[Store]:
    """A cluster that trusts a proxy on its own host."""
    with short_folder(DISK) as folder:
        roles = roles_with_https(folder / "c")
        reconfigure(roles, api=roles.config.api[:1], s3=S3Config(trusted_proxies=("127.0.0.1",)))
        with roles:
            yield Store(roles)


def make_certificate(folder: Path) -> None:
    """A self-signed certificate for all host names of the tests, in the files that the examples name."""
    names = ",".join(f"DNS:{name}localhost" for name in ("", "s3.", "*.s3.", "console."))
    options = "-x509 -newkey rsa:2048 -noenc -subj /CN=localhost -keyout privkey.pem -out fullchain.pem"
    line = ["openssl", "req", *options.split(), "-addext", f"subjectAltName={names}"]
    subprocess.run(line, cwd=folder, check=True, capture_output=True)
    (folder / "haproxy.pem").write_text((folder / "fullchain.pem").read_text() + (folder / "privkey.pem").read_text())


def install(file: str, store: Store, folder: Path, port: int, down_port: int) -> None:
    """Copy an example into the folder, with the addresses, host names and paths of the test."""
    api = store.roles.config.api[0]
    text = (REPOSITORY / "docs" / "examples" / file).read_text(encoding="utf-8")
    for pattern, replacement in (
        (r"10\.0\.0\.[12]:9000", api.object_listen),
        (r"10\.0\.0\.[12]:9001", api.operator_listen),
        (r"10\.0\.0\.3:900[01]", f"127.0.0.1:{down_port}"),
        (r":?\b443\b", f"127.0.0.1:{port}"),
        (r"example\.com", "localhost"),
        (r"/etc/trilith|/var/(log|cache)/nginx", str(folder)),
        (r"(?m)^ +(user|group) haproxy$", ""),  # only root can change the user
    ):
        text = re.sub(pattern, replacement, text)
    assert "10.0.0." not in text
    (folder / file).write_text(text)


def is_listening(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


@contextmanager
def running_proxy(file: str, store: Store) -> Iterator[Proxy]:
    """The proxy of an example file."""
    with short_folder() as folder, socket.socket() as down, (folder / "trilith.log").open("ab") as log:
        down.bind(("127.0.0.1", 0))  # bound without listening, so that connections are refused
        (port,) = free_ports(1)
        make_certificate(folder)
        install(file, store, folder, port, down.getsockname()[1])
        if file.startswith("nginx"):
            (folder / "main.conf").write_text(NGINX_MAIN.replace("nginx.conf", file))
            line = [debian("nginx", "/usr/sbin/nginx"), "-e", "stderr", "-p", folder, "-c", folder / "main.conf"]
        else:
            line = [debian("haproxy", "/usr/sbin/haproxy"), "-db", "-f", folder / "haproxy.cfg"]
        with subprocess.Popen(line, stdin=subprocess.DEVNULL, stdout=log) as process:
            try:
                block_until(lambda: process.poll() is not None or is_listening(port))
                assert process.poll() is None
                yield Proxy(store, folder, port)
            finally:
                process.kill()


@pytest.fixture(scope="module", params=["nginx.conf", "haproxy.cfg"])
def proxy(request: pytest.FixtureRequest, proxied: Store) -> Iterator[Proxy]:
    """Each proxy with its example file. Both write their log of requests to `trilith.log`."""
    with running_proxy(request.param, proxied) as running:
        yield running


@pytest.fixture
def bucket(proxy: Proxy) -> str:
    """The URL of a new bucket, in path style."""
    url = proxy.url(f"/{new_name('proxy')}")
    assert proxy.signed("PUT", url)[0] == 200
    return url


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
    log = proxy.folder / "trilith.log"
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
