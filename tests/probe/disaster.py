"""Hosts with drives and HTTPS, on which the commands of docs/protect/recovery.md run as they are written."""

import re
import shlex
import shutil
import time
from base64 import b64encode
from contextlib import contextmanager, suppress
from datetime import UTC, datetime
from functools import partial
from hashlib import md5
from http.client import HTTPException

from chaos.harness.local_cluster import BACKUP_PASSWORD_ENV
from tests.driver import IS_SEEDED, trilith, wait
from tests.load import load_in_threads
from tests.manual import steps, typed
from tests.seeded import random_bytes

PAGE = "docs/protect/recovery.md"
BUCKETS = ("plain", "coded", "secret", "locked", "kept")
UP = "trilith up /srv/trilith --detach --disk /mnt/a --disk /mnt/b"


def commands(title):
    """The numbers of the hosts and the commands of a section."""
    return [(int(step.host.removeprefix("host")), step.command) for step in steps(PAGE, title)]


class Operator:
    """Types lines of the manual on three `hosts`, which have the numbers of the manual.

    `written` has the body of each acknowledged write, and the time of its response.
    """

    def __init__(self, site):
        self.hosts, self.written, self._drives = dict(enumerate(site.hosts(3), 1)), {}, {}
        self.usb = site.mode.root / "usb"
        self.usb.mkdir()

    def drive(self, host, name):
        if (host, name) not in self._drives:
            self._drives[host, name] = self.hosts[host].new_drive(f"mnt-{name}", gib=8).folder
        return self._drives[host, name]

    def words(self, host, line):
        line = re.sub(r"/mnt/(\w)", lambda found: str(self.drive(host, found[1])), typed(line))
        line = line.replace("/srv/trilith", str(self.hosts[host].folder)).replace("/media/usb", str(self.usb))
        return shlex.split(line)[1:]

    def type(self, host, line, *codes):
        """Run a line, answer its question with yes, and return all that it prints. A variable replaces the prompt for
        the backup password."""
        options = {"code": codes or 0, "input": "y\n", "env": BACKUP_PASSWORD_ENV}
        return trilith(*self.words(host, line), server=self.hosts[host], **options)

    @contextmanager
    def inviting(self, host, line):
        """Yields a function that runs a `join` line with the token."""
        with self.hosts[host].invitation(*self.words(host, line)) as token:
            yield lambda other, join, *codes: self.type(other, typed(join, {"TOKEN": token}), *codes)

    def create(self, hosts, up=UP):
        """Start a cluster, and store objects in a bucket of each kind."""
        self.start(hosts, up)
        self._fill("4+2" if hosts == 3 else "2+2")

    def start(self, hosts, up=UP):
        """Start an empty cluster."""
        first = self.hosts[1]
        own = ("--public-url", f"https://{first.address}:9000", *(("--address", first.address) if hosts > 1 else ()))
        first.init(*self.words(1, up.replace(" --detach", ""))[2:], *own)
        self.type(1, up)
        self._key = first.root_key()
        for name in ("cluster.key", "tls/public-ca.pem"):
            shutil.copy(first.folder / name, self.usb)
        if hosts > 1:
            with self.inviting(1, f"trilith host add --count {hosts - 1} --dir /srv/trilith") as join:
                for host in range(2, hosts + 1):
                    join(host, "trilith join TOKEN /srv/trilith --disk /mnt/a --disk /mnt/b")

    def s3(self, host):
        """The function that sends a request with the first root key. It trusts only the first CA."""
        return self.hosts[host].https(self.usb / "public-ca.pem", self._key).s3

    def _fill(self, coding):
        s3, first = self.s3(1), self.hosts[1]
        first.run("bucket", "add", "coded", "--coded", coding)
        for bucket in sorted({*BUCKETS} - {"coded"}):
            lock = {"x-amz-bucket-object-lock-enabled": "true"} if bucket == "locked" else {}
            assert s3("PUT", f"/{bucket}", b"", lock).status == 200
        body = random_bytes(50_000)
        assert s3("PUT", "/kept/deleted", body).status == 200
        alias = re.search(r"\S+-s3alias", first.run("bucket", "snapshot", "kept", "monday").stdout)[0]
        self.written[alias, "deleted"] = body, time.time()
        assert s3("DELETE", "/kept/deleted").status == 204
        for bucket in BUCKETS:
            for size in (100, 1_500_000):
                assert self.put(1, bucket, f"first-{size}", size)

    def put(self, host, bucket, key, size):
        """Whether the write is acknowledged."""
        body, until = random_bytes(size), datetime.fromtimestamp(time.time() + 86_400, UTC)
        lock = {"x-amz-object-lock-mode": "COMPLIANCE", "x-amz-object-lock-retain-until-date": f"{until:%FT%TZ}"}
        headers = {"secret": {"x-amz-server-side-encryption": "AES256"}, "locked": lock}.get(bucket, {})
        headers["content-md5"] = b64encode(md5(body).digest()).decode()
        if is_stored := self.s3(host)("PUT", f"/{bucket}/{key}", body, headers).status == 200:
            self.written[bucket, key] = body, time.time()
        return is_stored

    @contextmanager
    def writing(self):
        """Write through host 1. The context begins when a complete mirror has the first objects."""
        before = len(self.written)

        def write(number):
            with suppress(OSError, HTTPException):
                self.put(1, BUCKETS[number % len(BUCKETS)], f"later-{number}", 20_000)

        def is_mirrored():
            mirrors = self.hosts[1].folder.parent.glob("mnt-?/mirrors/*/")
            return any(b"later-" in (one / "base").read_bytes() for one in mirrors if one.suffix != ".partial")

        with load_in_threads(write, pause_s=0.3 if IS_SEEDED else 0.05):
            wait(lambda: len(self.written) > before + 20 and is_mirrored(), retried=(OSError,), timeout_s=240)
            yield

    def lose_system_drives(self, *hosts):
        for host in hosts:
            self.hosts[host].lose()
        for host in hosts:
            self.hosts[host].drives[0].erase()

    def compare(self, host, report, *, but=()):
        """Check that all is equal, except for what the report has warned of."""
        until = report and datetime.fromisoformat(re.search(r"Changes after (\S+) are lost", report)[1]).timestamp()
        s3 = self.s3(host)
        for (bucket, key), (body, acknowledged) in self.written.items():
            if (bucket, key) in but:
                continue
            listing = s3("GET", f"/{bucket}?list-type=2&prefix={key}")
            assert listing.status == 200, listing
            if listing.texts("Contents")[:1] != [key]:
                assert until, key
                assert acknowledged > until - 0.1, key  # state time only approaches the wall clock
                assert key.startswith("later-")
                continue
            found = wait(partial(s3, "GET", f"/{bucket}/{key}"), lambda found: found.status == 200)
            assert found.body == body
            assert ("x-amz-server-side-encryption" in found.headers) == (bucket == "secret")
            assert found.headers.get("x-amz-object-lock-mode") == ("COMPLIANCE" if bucket == "locked" else None)
