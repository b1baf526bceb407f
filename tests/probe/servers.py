"""`trilith server` on given folders, and contents for it."""

import json
import re
from contextlib import ExitStack
from functools import partial
from http.client import IncompleteRead
from operator import itemgetter
from random import Random

from cluster.ports import free_loopback_ports
from tests.driver import Http, Running, trilith
from tests.polling import TIMEOUT_S, block_until
from tests.stored.volumes import ROOT, VARIABLES
from trilith._client.settings import ConnectionSettings

SIZES = {"inline": 900, "packed": 20_000, "file": 300_000, "encrypted": 5000}


def contents(count):
    """This many objects of each kind."""
    return {f"{kind}-{n}": Random(f"{kind}{n}").randbytes(size) for kind, size in SIZES.items() for n in range(count)}


def refusal(*folders, enter=()):
    """The output of a server that ends by itself with an error."""
    done = trilith("server", *folders, "--address", "127.0.0.1:0", enter=enter, code=None, timeout_s=TIMEOUT_S)
    assert done.returncode > 0, done
    assert "Traceback" not in done
    return done


class Server(Running):
    """A server that has reported its start. Only a `new` one gets the root key by variables."""

    def __init__(self, *folders, enter=(), new=False, root=ROOT):
        addresses = [f"127.0.0.1:{port}" for port in free_loopback_ports(2)]
        self.url = f"http://{addresses[0]}"
        self.http, self._operator = (Http(ConnectionSettings(f"http://{one}", *root)) for one in addresses)
        variables = VARIABLES | {"MINIO_DEFAULT_BUCKETS": "files"} if new else {}
        listen = "--address", addresses[0], "--console-address", addresses[1]
        self._place = {"enter": enter, "env": {"TRILITH_DIR": str(folders[0])}}
        super().__init__("server", *folders, *listen, enter=enter, env=variables)

    def __enter__(self):
        with ExitStack() as stack:
            stack.push(self)
            self.wait_for("Trilith is (ready|serving)")
            assert self.process.poll() is None, self.said
            stack.pop_all()
        return self

    def status(self):
        return self._operator("GET", "/status").json

    def compactions(self):
        lines = self._operator("GET", "/metrics").body.decode().splitlines()
        return int(sum(float(line.split()[-1]) for line in lines if re.match(r"trilith_\w*compactions_total", line)))

    def findings(self):
        return "\n".join(one["text"] for one in self.status()["findings"])

    def wait_ok(self):
        block_until(lambda: self.status()["state"] == "ok", logs=self.findings, retried=(OSError,))

    def put(self, objects):
        """As a client that retries."""
        for key, content in objects.items():
            headers = {"x-amz-server-side-encryption": "AES256"} if key.startswith("encrypted") else {}
            send = partial(self.http.s3, "PUT", f"/files/{key}", content, headers)
            assert block_until(send, lambda reply: reply.status != 503).status == 200, key

    def add_user(self):
        """The key of a user who may only read."""
        made = trilith(
            "user", "add", "app", "--bucket", "files", "--permissions", "read", "--json", **self._place
        ).stdout
        return itemgetter("access_key", "secret_key")(json.loads(made))

    def lacks(self, objects, key=ROOT):
        """The keys that give a server error or a cut response. Any other answer must be the right one."""
        http, lacking = Http(ConnectionSettings(self.url, *key)), set()
        for name, content in objects.items():
            try:
                reply = http.s3("GET", f"/files/{name}")
            except IncompleteRead as error:
                reply, begun = None, error.partial
            except ConnectionResetError:
                reply, begun = None, b""
            if reply is not None and reply.status < 500:
                assert (reply.status, reply.body == content) == (200, True), name
            else:
                assert reply is not None or content.startswith(begun), name
                lacking.add(name)
        return lacking

    def wait_whole(self, objects, key=ROOT):
        block_until(lambda: self.lacks(objects, key), lambda lacking: not lacking, retried=(OSError,))
