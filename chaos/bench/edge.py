"""Measures the speed of an edge with a slow link to its origin, compared with the origin itself and with nginx's cache.

The origin runs in one network namespace. The edge, nginx and the clients share another. The two caches alternate, so
that the ratio of their download rates stays valid when the machine's speed changes. Unlike the edge, nginx does not
contact the origin on a cache hit, and does not verify what it sends. All functions block.
"""

import http.client
import os
import shutil
import socket
import subprocess
import sys
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager
from functools import partial
from pathlib import Path
from statistics import median
from urllib.parse import urlsplit

import msgspec
from awscrt.checksums import crc32c

from chaos.harness.local_cluster import LocalCluster
from chaos.harness.namespaces import connected_hosts, host_address, in_host_namespace, namespace_name, run_ip_command
from chaos.harness.signing import Signer
from cluster.errors import Refused
from cluster.limits import MIB
from trilith._client.settings import ConnectionSettings

ORIGIN, MISS, HIT, NGINX = "from the origin", "edge, not cached", "edge, cached", "nginx, cached"
RESTARTED = "edge, cached, first read after a restart"
"""The result label for the first cached read after the edge restarts. This read is measured separately, because a
restarted edge has lost the in-memory fingerprints that make verifying a block cheap, and must verify each block by its
slower hash."""

_RESTARTS = 5

_ORIGIN_HOST, _EDGE_HOST = 1, 2
_EDGE, _PROXY = "127.0.0.1:9100", "127.0.0.1:9200"  # the namespace is new, so these ports are free

_NGINX_CONFIG = """
daemon off; user root; worker_processes auto; pid {folder}/pid; error_log stderr;
events {{}}
http {{
    access_log off; sendfile on; tcp_nopush on;
    client_body_temp_path {folder}/body; proxy_temp_path {folder}/proxy;
    fastcgi_temp_path {folder}/other; uwsgi_temp_path {folder}/other; scgi_temp_path {folder}/other;
    proxy_cache_path {folder}/cache keys_zone=objects:1m;
    server {{
        listen {listen};
        location / {{
            proxy_pass http://{origin}; proxy_set_header Host $http_host;
            proxy_cache objects; proxy_cache_valid 200 1h;
        }}
    }}
}}
"""


class EdgeSpeeds(msgspec.Struct):
    """The results of the edge benchmark.

    `mb_s` maps each download source to the rate of a single download; for a cache, this is a median. The `crowd_`
    fields describe many clients that concurrently request the same uncached object: `crowd_s` is the time until the
    last client finishes, and `crowd_transfers` is the bytes on the link, including all headers, divided by the object
    size.
    """

    mb_s: dict[str, float]
    crowd_s: float
    crowd_transfers: float


def run(folder: Path, size: int, link_mbit: int, clients: int, rounds: int) -> EdgeSpeeds:
    """Run the edge benchmark with objects of `size` bytes. Raises Refused if nginx or network namespaces are
    unavailable."""
    nginx = shutil.which("nginx", path=f"{os.environ.get('PATH', '')}:/usr/sbin")
    if nginx is None:
        raise Refused("NoNginx", "this benchmark needs nginx")
    with ExitStack() as stack:
        stack.enter_context(connected_hosts(2))
        stack.enter_context(in_host_namespace(_ORIGIN_HOST))
        listen = ("--s3-listen", host_address(_ORIGIN_HOST), "--insecure-listen")
        cluster = stack.enter_context(LocalCluster(folder / "cluster", *listen))
        access, origin = cluster.access(), urlsplit(cluster.access().endpoint).netloc
        checksums = {key: _upload_random_object(access, origin, key, size) for key in ("one", "crowd")}
        token = msgspec.json.decode(
            cluster.run_command("edge", "add", "near", "--dir", str(cluster.folder), "--json").stdout
        )
        limit = ("root", "tbf", "rate", f"{link_mbit}mbit", "burst", "128kb", "latency", "50ms")
        run_ip_command("netns", "exec", namespace_name(_ORIGIN_HOST), "tc", "qdisc", "add", "dev", "lan", *limit)

        stack.enter_context(in_host_namespace(_EDGE_HOST))
        edge = [sys.executable, "-P", "-m", "api.cli.main", "edge", "run", str(folder / "edge"), "--port", "9100"]
        new_edge = partial(_running_server, edge, _EDGE, folder / "edge.log", TRILITH_EDGE_TOKEN=token["token"])
        (folder / "nginx.conf").write_text(_NGINX_CONFIG.format(folder=folder, listen=_PROXY, origin=origin))
        stack.enter_context(_running_server([nginx, "-c", str(folder / "nginx.conf")], _PROXY, folder / "nginx.log"))

        def measure_mb_s(host: str, checksum: int | None = None) -> float:
            return size / _time_download(access, host, "one", checksum) / 1e6

        with new_edge():
            mb_s = {ORIGIN: measure_mb_s(origin, checksums["one"]), MISS: measure_mb_s(_EDGE, checksums["one"])}
            measure_mb_s(_PROXY, checksums["one"])
            turns = [(measure_mb_s(_EDGE), measure_mb_s(_PROXY)) for _ in range(rounds)]
            mb_s |= {HIT: median(own for own, _ in turns), NGINX: median(other for _, other in turns)}
            before = _origin_sent_bytes()
            crowd_s = _time_concurrent_downloads(access, clients, checksums["crowd"])
            transfers = (_origin_sent_bytes() - before) / size
        restarted = []
        for _ in range(min(rounds, _RESTARTS)):
            with new_edge():
                _time_download(access, _EDGE, "crowd", None)  # warm-up: a new process is slow on its first request
                restarted.append(measure_mb_s(_EDGE))
        return EdgeSpeeds(mb_s | {RESTARTED: median(restarted)}, crowd_s, transfers)


def _time_concurrent_downloads(access: ConnectionSettings, clients: int, checksum: int) -> float:
    """Download one uncached object with `clients` concurrent clients, and return the seconds until the last client
    finishes."""
    start = threading.Barrier(clients)

    def download(_number: int) -> float:
        start.wait()
        return _time_download(access, _EDGE, "crowd", checksum)

    with ThreadPoolExecutor(clients) as threads:
        return max(threads.map(download, range(clients)))


@contextmanager
def _running_server(command: list[str], address: str, log: Path, **variables: str) -> Iterator[None]:
    host, _, port = address.partition(":")
    with log.open("wb") as file, subprocess.Popen(command, stderr=file, env=os.environ | variables) as process:  # noqa: S603
        try:
            while True:
                with socket.socket() as probe:
                    if not probe.connect_ex((host, int(port))):
                        break
                if process.poll() is not None:
                    raise RuntimeError(f"the server for {address} did not start: {log.read_text()}")
                time.sleep(0.05)
            yield
        finally:
            process.terminate()


@contextmanager
def _signed_request(
    access: ConnectionSettings, host: str, key: str, body: bytes | None = None
) -> Iterator[http.client.HTTPResponse]:
    method, path = "GET" if body is None else "PUT", f"/default/{key}"
    lines = Signer(access.access_key, access.secret_key, host).signature_headers(method, path, None).splitlines()
    with closing(http.client.HTTPConnection(host, timeout=120)) as connection:
        connection.request(method, path, body, dict(line.split(": ", 1) for line in lines))
        response = connection.getresponse()
        if response.status != 200:
            raise RuntimeError(f"{method} {host}{path}: {response.status} {response.read()!r}")
        yield response


def _upload_random_object(access: ConnectionSettings, host: str, key: str, size: int) -> int:
    """Store random bytes, and return their checksum."""
    body = os.urandom(size)
    with _signed_request(access, host, key, body):
        return crc32c(body)


def _time_download(access: ConnectionSettings, host: str, key: str, checksum: int | None) -> float:
    """Download an object, verify `checksum` if it is given, and return the elapsed seconds."""
    buffer, found, began = memoryview(bytearray(MIB)), 0, time.perf_counter()
    with _signed_request(access, host, key) as response:
        while count := response.readinto(buffer):
            if checksum is not None:
                found = crc32c(buffer[:count], found)
        if response.length or checksum not in (None, found):
            raise RuntimeError(f"{host} sent wrong or too few bytes for the object {key}")
    return time.perf_counter() - began


def _origin_sent_bytes() -> int:
    (link,) = msgspec.json.decode(
        run_ip_command("-n", namespace_name(_ORIGIN_HOST), "-json", "-stats", "link", "show", "lan")
    )
    return int(link["stats64"]["tx"]["bytes"])
