"""Hosts with drives and HTTPS, on which the commands of docs/recovery.md run as they are written."""

import json
import re
import shlex
import shutil
import subprocess
import sys
from contextlib import ExitStack, contextmanager, suppress
from datetime import UTC, datetime, timedelta
from pathlib import Path

import botocore.config
import botocore.session
from botocore.exceptions import BotoCoreError, ClientError

from tests.folders import short_folder
from tests.load import load_in_threads
from tests.patience import be_patient
from tests.polling import block_until
from tests.probe.hosts import JOIN_S, Hosts
from tests.probe.namespaces import address_of, command_line, connected_hosts, entered, trilith
from tests.seeded import random_bytes

PAGE = Path(__file__).parents[2] / "docs" / "recovery.md"
BUCKETS = ("plain", "coded", "secret", "locked", "kept")
CLIENT = 4
UP = "trilith up /srv/trilith --detach --disk /mnt/a --disk /mnt/b"


def commands(title):
    """The hosts and the commands of a section."""
    section = PAGE.read_text().split(f"\n## {title}\n")[1].split("\n## ")[0]
    return [(int(host), line) for host, line in re.findall(r"^host(\d)\$ (.*)", section, re.MULTILINE)]


class Site(Hosts):
    """`written` has the body of each acknowledged write, and the time of its response."""

    def __init__(self, folder, stack):
        super().__init__(folder)
        self.root, self.usb, self.stack = folder, folder / "usb", stack
        self.usb.mkdir()
        self.written, self.typed = {}, 0

    def drive(self, host, name):
        if not (folder := self.root / f"{host}{name}").exists():
            folder.mkdir()
            subprocess.run(["mount", "-t", "tmpfs", "-o", "size=8g", "drive", folder], check=True)
            self.stack.callback(subprocess.run, ["umount", "--lazy", folder], check=True)
        return folder

    def words(self, host, line):
        self.typed += 1
        line = re.sub(r"/mnt/(\w)", lambda found: str(self.drive(host, found[1])), line)
        line = line.replace("/srv/trilith", str(self.folders[host])).replace("/media/usb", str(self.usb))
        return shlex.split(line)[1:]

    def type(self, host, line, *codes):
        """Run a line, answer its question with yes, and return all that it prints."""
        done = trilith(host, *self.words(host, line), check=False, input="y\n", timeout_s=JOIN_S)
        sys.stdout.write(f"host{host}$ {line}\n{done.stdout}{done.stderr}")
        assert done.returncode in (codes or (0,))
        return done.stdout + done.stderr

    @contextmanager
    def inviting(self, host, line, *, completed=True):
        """Yields a function that runs a `join` line with the token."""
        with subprocess.Popen(
            command_line(host, *self.words(host, line)), stdout=subprocess.PIPE, text=True
        ) as process:
            try:
                token = process.stdout.readline().split()[-2]
                yield lambda other, join, *codes: self.type(other, join.replace("TOKEN", token), *codes)
                assert not completed or process.wait(JOIN_S) == 0
            finally:
                process.kill()

    def create(self, hosts, up=UP):
        """Start a cluster, and store objects in a bucket of each kind."""
        self.start(hosts, up)
        self._fill("4+2" if hosts == 3 else "2+2")
        self.typed = 0

    def start(self, hosts, up=UP):
        """Start an empty cluster."""
        own = f" --public-url https://{address_of(1)}:9000" + (f" --address {address_of(1)}" if hosts > 1 else "")
        self.type(1, up.replace(" up ", " init ").replace(" --detach", "") + own)
        be_patient(self.folders[1])
        self.type(1, up)
        for name in ("cluster.key", "credentials.json", "tls/public-ca.pem"):
            shutil.copy(self.folders[1] / name, self.usb)
        if hosts > 1:
            with self.inviting(1, f"trilith host add --count {hosts - 1} --dir /srv/trilith") as join:
                for host in range(2, hosts + 1):
                    join(host, "trilith join TOKEN /srv/trilith --disk /mnt/a --disk /mnt/b")

    def s3(self, host):
        """A client with the first root key, which trusts only the first authority."""
        keys = json.loads((self.usb / "credentials.json").read_text())
        client = botocore.session.get_session().create_client(
            "s3",
            "us-east-1",
            endpoint_url=f"https://{address_of(host)}:9000",
            verify=str(self.usb / "public-ca.pem"),
            aws_access_key_id=keys["access_key"],
            aws_secret_access_key=keys["secret_key"],
            config=botocore.config.Config(retries={"total_max_attempts": 1}, proxies={}),
        )
        self.stack.callback(client.close)
        return client

    def _fill(self, coding):
        s3 = self.s3(1)
        self.run(1, "bucket", "add", "coded", "--coded", coding)
        for bucket in {*BUCKETS} - {"coded"}:
            s3.create_bucket(Bucket=bucket, ObjectLockEnabledForBucket=bucket == "locked")
        s3.put_object(Bucket="kept", Key="deleted", Body=(body := random_bytes(50_000)))
        alias = re.search(r"\S+-s3alias", self.run(1, "bucket", "snapshot", "kept", "monday"))[0]
        self.written[alias, "deleted"] = body, datetime.now(UTC)
        s3.delete_object(Bucket="kept", Key="deleted")
        for bucket in BUCKETS:
            for size in (100, 1_500_000):
                self.put(s3, bucket, f"first-{size}", size)

    def put(self, s3, bucket, key, size):
        until = datetime.now(UTC) + timedelta(days=1)
        more = {
            "secret": {"ServerSideEncryption": "AES256"},
            "locked": {"ObjectLockMode": "COMPLIANCE", "ObjectLockRetainUntilDate": until},
        }
        s3.put_object(Bucket=bucket, Key=key, Body=(body := random_bytes(size)), **more.get(bucket, {}))
        self.written[bucket, key] = body, datetime.now(UTC)

    @contextmanager
    def writing(self):
        """Write through host 1. The context begins when a complete mirror has the first objects."""
        s3, before = self.s3(1), len(self.written)

        def write(number):
            with suppress(BotoCoreError, ClientError):
                self.put(s3, BUCKETS[number % len(BUCKETS)], f"later-{number}", 20_000)

        def is_mirrored():
            with suppress(OSError):
                whole = (one for one in self.root.glob("1?/mirrors/*") if one.suffix != ".partial")
                return any(b"later-" in (one / "base").read_bytes() for one in whole)

        with load_in_threads(write, pause_s=0.05):
            block_until(lambda: len(self.written) > before + 20 and is_mirrored())
            yield

    def lose_system_drives(self, *hosts):
        for host in hosts:
            self.lose(host)
        for host in hosts:
            self.folders[host].rename(self.root / f"dead-{host}")

    def compare(self, s3, report, *, but=()):
        """Check that all is equal, except for what the report has warned of."""
        until = datetime.fromisoformat(re.search(r"Changes after (\S+) are lost", report)[1]) if report else None
        missing = 0
        for (bucket, key), (body, acknowledged) in self.written.items():
            if (bucket, key) in but:
                continue
            if s3.list_objects_v2(Bucket=bucket, Prefix=key).get("Contents", [{}])[0].get("Key") != key:
                assert until is not None, key
                assert acknowledged > until - timedelta(seconds=0.1), key  # state time only approaches the wall clock
                assert key.startswith("later-")
                missing += 1
                continue
            found = block_until(lambda: s3.get_object(Bucket=bucket, Key=key), retried=(ClientError,))  # noqa: B023
            assert found["Body"].read() == body
            assert ("ServerSideEncryption" in found) == (bucket == "secret")
            assert found.get("ObjectLockMode") == ("COMPLIANCE" if bucket == "locked" else None)
        sys.stdout.write(f"{self.typed} commands; {missing} of {len(self.written)} missing; {len(but)} unreadable\n")


@contextmanager
def site():
    """Three hosts. The test runs on a fourth."""
    with short_folder() as folder, connected_hosts(CLIENT), entered(CLIENT), ExitStack() as stack:
        made = Site(folder, stack)
        try:
            yield made
        finally:
            for host in (1, 2, 3):
                made.lose(host)
