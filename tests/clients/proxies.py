"""The example proxies in front of a cluster."""

import http.client
import re
import socket
import ssl
import subprocess
from collections.abc import Iterable, Iterator
from contextlib import closing, contextmanager
from dataclasses import dataclass
from pathlib import Path

import pytest
from botocore.auth import S3SigV4Auth, S3SigV4QueryAuth
from botocore.awsrequest import AWSRequest
from botocore.config import Config
from botocore.credentials import Credentials

from cluster.config import S3Config
from cluster.ports import free_loopback_ports
from tests.clients.environments import debian
from tests.clients.scenarios.steps import new_name
from tests.clients.store import Store, running_store
from tests.folders import short_folder
from tests.polling import TIMEOUT_S, block_until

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
        plain = socket.create_connection(("127.0.0.1", self.port), TIMEOUT_S, (CLIENT_ADDRESS, 0))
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
    with running_store(https=False, s3=S3Config(trusted_proxies=("127.0.0.1",))) as running:
        yield running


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
def running_proxy(file: str, store: Store, check: str = "live") -> Iterator[Proxy]:
    """The proxy of an example file. HAProxy uses the health check `check`."""
    with short_folder() as folder, socket.socket() as down, (folder / "trilith.log").open("ab") as log:
        down.bind(("127.0.0.1", 0))  # bound without listening, so that connections are refused
        (port,) = free_loopback_ports(1)
        make_certificate(folder)
        install(file, store, folder, port, down.getsockname()[1])
        (folder / file).write_text((folder / file).read_text().replace("/health/live", f"/health/{check}"))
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
