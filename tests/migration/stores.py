"""Signed requests to any store, and a program that runs with the command line of `minio server`."""

import hashlib
import os
import subprocess
import tempfile
import time
from base64 import b64encode
from contextlib import ExitStack, closing, suppress
from http.client import HTTPConnection, HTTPException
from pathlib import Path
from typing import NamedTuple
from urllib.parse import quote, urlencode

from api.protocols.s3.auth.signer import sign_headers
from cluster.ports import free_loopback_ports
from tests.driver import trilith
from tests.http_response import HttpResponse
from tests.polling import TIMEOUT_S, block_until
from trilith._client.settings import ConnectionSettings

RELEASES = ("minio@2023.08", "minio@2024.02", "minio@2024.12", "minio")

ROOT = ("old-root", "old-secret")
KEY_NAME = "old-key"

VARIABLES = {"MINIO_ROOT_USER": ROOT[0], "MINIO_ROOT_PASSWORD": ROOT[1]}
ENCODING = {
    "MINIO_KMS_SECRET_KEY": f"{KEY_NAME}:{b64encode(bytes(range(32))).decode()}",
    "MINIO_COMPRESSION_ENABLE": "on",
    "MINIO_COMPRESSION_ALLOW_ENCRYPTION": "on",
}
"""Additional variables, with which MinIO compresses and can encrypt."""


class Store(NamedTuple):
    """A store as the owner of a key sees it. Without a key, requests are anonymous."""

    url: str
    key: tuple[str, str] | None = ROOT
    region: str = "us-east-1"

    def send(self, method, path, query=None, body=b"", headers=None):
        target = quote(path) + (f"?{urlencode(query, quote_via=quote)}" if query else "")
        body = body.encode() if isinstance(body, str) else body
        sent = {"host": self.url.removeprefix("http://"), **(headers or {})}
        if body:
            sent["content-md5"] = b64encode(hashlib.md5(body).digest()).decode()
        if self.key:
            sent["x-amz-content-sha256"] = hashlib.sha256(body).hexdigest()
            region = "" if path.startswith("/minio/admin/") else self.region
            sent |= sign_headers(
                ConnectionSettings(self.url, *self.key), method, target, sent, time.time(), "s3", region
            )
        return self.fetch(target, method, body, sent)

    def must(self, method, path, query=None, body=b"", headers=None):
        response = self.send(method, path, query, body, headers)
        assert response.status < 300, (method, path, query, response)
        return response

    def fetch(self, target, method="GET", body=None, headers=None):
        """Send a request as it is, such as a presigned link."""
        with closing(HTTPConnection(self.url.removeprefix("http://"), timeout=TIMEOUT_S)) as connection:
            connection.request(method, target.removeprefix(self.url), body, headers or {})
            found = connection.getresponse()
            return HttpResponse(found.status, {name.lower(): text for name, text in found.getheaders()}, found.read())

    def serves(self):
        with suppress(OSError, HTTPException):
            return self.fetch("/minio/health/ready").status == self.send("GET", "/").status == 200
        return False


class Service(ExitStack):
    """MinIO or Trilith on some folders, from now until the end of the context. `command` is the program's words."""

    def __init__(self, command, folders, variables, *options, port=None):
        super().__init__()
        self.port = port or free_loopback_ports(1)[0]
        self.store = Store(f"http://127.0.0.1:{self.port}")
        home = self.enter_context(tempfile.TemporaryDirectory())
        self._log = Path(home, "log")
        environ = os.environ | {"HOME": home, "MINIO_UPDATE": "off", "MINIO_CALLHOME_ENABLE": "off"}
        environ |= {"MINIO_BROWSER": "off", "MINIO_CI_CD": "on"}  # the latter allows several folders on one drive
        line = [*command, "server", "--address", f"127.0.0.1:{self.port}", *options, *folders]
        with self._log.open("a") as log:
            self.process = subprocess.Popen(line, env=environ | variables, stdout=log, stderr=log)
        self.enter_context(self.process)
        self.callback(self.process.terminate)

    @property
    def said(self):
        return self._log.read_text()

    def ready(self):
        """The store, as soon as it serves."""
        block_until(lambda: self.process.poll() is not None or self.store.serves(), logs=lambda: self.said)
        assert self.process.poll() is None, self.said
        return self.store

    def refusal(self):
        """The output of a program that ends with an error, and never serves."""
        with self:
            block_until(lambda: self.process.poll() is not None or self.store.serves(), logs=lambda: self.said)
            assert (self.process.poll() or 0) > 0, self.said
            assert "Traceback" not in self.said, self.said
            return self.said


def files_of(folders):
    """The mode, owner, times and content of all that MinIO has in these folders."""
    found = {}
    for top in (one for folder in folders for one in Path(folder).glob("*") if one.name != ".trilith"):
        for path in (top, *top.rglob("*")):
            facts, content = path.lstat(), path.is_file() and hashlib.sha256(path.read_bytes()).digest()
            found[path] = facts.st_mode, facts.st_uid, facts.st_mtime_ns, facts.st_ctime_ns, content
    return found


def status(folder):
    return trilith("status", folder, code=None)


def damage(folder, key):
    (part,) = folder.glob(f"{key}/*/part.1")
    with part.open("r+b") as file:
        file.seek(1000)
        file.write(b"damage")
