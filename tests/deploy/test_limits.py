"""Containers with little memory and half a core take bursts of transfers, and no process is killed.

With `-s`, each test prints the peak of the memory that the kernel cannot reclaim.

The peak is anonymous and shared memory. The test with three hosts needs an idle machine, because otherwise some of its
uploads wait too long in the queue and get 503.
"""

import itertools
import re
import threading
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

import pytest

from cluster.limits import MIB
from tests.deploy.debian import ROOT
from tests.deploy.engine import Failed, s3_client
from tests.seeded import random_bytes

ACCESS, SECRET = "limited-root", "secret-of-the-limited-root"
BURSTS = ((16, 32 * MIB), (256, MIB))


def limited(mib):
    return f"--memory={mib}m", f"--memory-swap={mib}m", "--cpus=0.5"


class Load:
    """Objects with distinct contents, which compress to about a half. By default no request is repeated."""

    def __init__(self, container, attempts=1):
        retries = {"total_max_attempts": attempts}
        self.s3 = s3_client(container.url(), ACCESS, SECRET, max_pool_connections=256, retries=retries)
        self._text = random_bytes(17 * MIB).hex().encode()

    def put(self, bucket, size, number):
        self.s3.put_object(Bucket=bucket, Key=f"{size}/{number}", Body=self._text[number : number + size])

    def get(self, bucket, size, number):
        found = self.s3.get_object(Bucket=bucket, Key=f"{size}/{number}")["Body"].read()
        assert (len(found), self._text.startswith(found, number)) == (size, True)

    def burst(self, transfer, bucket, count, size):
        with ThreadPoolExecutor(count) as threads:
            list(threads.map(transfer, [bucket] * count, [size] * count, range(count)))

    def run(self, bucket):
        for transfer in (self.put, self.get):
            for count, size in BURSTS:
                self.burst(transfer, bucket, count, size)


@contextmanager
def unharmed(container):
    """Assert that the kernel kills no process, and that each role keeps its process."""

    def processes():
        found = container.run("sh", "-c", "grep -laP -- '--node[ \\0]' /proc/[0-9]*/cmdline; true").split()
        assert len(found) >= 4
        return found

    def watch():
        while not ended.wait(0.1):
            for file in (groups / "memory.stat", groups / "memory/memory.stat"):
                with suppress(OSError):
                    sizes.append(sum(map(int, re.findall(r"(?m)^(?:rss|anon|shmem|sock) (\d+)", file.read_text()))))

    groups = Path(f"/proc/{container.inspect()['State']['Pid']}/root/sys/fs/cgroup")
    before, sizes, ended = processes(), [0], threading.Event()
    threading.Thread(target=watch).start()
    try:
        yield
    finally:
        ended.set()
        print(f"{container.name}: at most {max(sizes) // MIB} MiB")  # noqa: T201
    events = container.run("sh", "-c", "cd /sys/fs/cgroup; cat memory.events || cat memory/memory.oom_control")
    assert "oom_kill 0" in events.splitlines()
    assert processes() == before


each_server = pytest.mark.parametrize(
    ("mib", "folders", "options"),
    [(256, "/data", ()), (384, "/data/{1...4}", ("--coded=2+2", "--compress", "--compress-encrypted"))],
    ids=["one folder", "four drives"],
)


def start_server(engine, image, mib, folders, options):
    """Start a server with the bucket `burst`. Returns its container and a load for it."""
    variables = {
        "MINIO_ROOT_USER": ACCESS,
        "MINIO_ROOT_PASSWORD": SECRET,
        "TRILITH_DIR": folders.replace("{1...4}", "1"),
    }
    container = engine.start(
        *limited(mib),
        *(f"--env={name}={value}" for name, value in variables.items()),
        *("--publish=127.0.0.1::9000", f"--volume={engine.volume()}:/data", image, "server", folders),
    )
    container.wait_healthy()
    assert f"memory limit of {mib} MiB leaves" in container.retry("trilith", "status", "--all")
    container.run("trilith", "bucket", "add", "burst", *options)
    load = Load(container, 5 if options else 1)  # ten processes that code and encrypt on half a core may say SlowDown
    if options:
        rule = {"ApplyServerSideEncryptionByDefault": {"SSEAlgorithm": "AES256"}}
        load.s3.put_bucket_encryption(Bucket="burst", ServerSideEncryptionConfiguration={"Rules": [rule]})
    return container, load


@each_server
def test_a_server_takes_bursts_while_commands_run_in_its_container(engine, image, mib, folders, options):
    container, load = start_server(engine, image, mib, folders, options)
    with unharmed(container), ThreadPoolExecutor(1) as thread:
        running = thread.submit(load.run, "burst")
        while not wait([running], timeout=10).done:
            with suppress(Failed):  # an overloaded server may count as degraded
                container.run("trilith", "status")
        running.result()
        container.run("trilith", "backup", "add", "/tmp/backup")
    assert "is too low" not in container.logs()


@pytest.mark.soak
@each_server
def test_full_backups_during_bursts_fit_the_limit(engine, image, mib, folders, options):
    container, load = start_server(engine, image, mib, folders, options)
    load.burst(load.put, "burst", 4, 32 * MIB)
    with unharmed(container), ThreadPoolExecutor(1) as thread:
        running = thread.submit(load.run, "burst")
        for number in itertools.count():
            container.run("trilith", "backup", "add", f"/tmp/backup-{number}")
            if running.done():
                break
        running.result()


def test_a_limit_that_cannot_hold_the_processes_is_refused_at_the_start(engine, image):
    with pytest.raises(Failed, match=r"memory limit of 160 MiB is too low.* needs 384 MiB"):
        engine.run(*limited(160), image, "server", "/data/{1...4}")


@pytest.mark.alone  # on a busy machine a burst can take longer than a request waits for its turn
@pytest.mark.sample("the repaired host", rest="soak")
@pytest.mark.parametrize("count", [1, 3], ids=["the repaired host", "each host"])
def test_each_of_three_hosts_takes_bursts_while_a_disk_is_repaired(engine, image, folder, count):
    (folder / "secret").write_text("5e" * 32)
    keys = {"TRILITH_ROOT_ACCESS_KEY": ACCESS, "TRILITH_ROOT_SECRET_KEY": SECRET}
    project = engine.compose(ROOT / "compose.yaml", folder, image, **keys)
    names = [f"trilith-{number}" for number in (1, 2, 3)]
    for name in names:
        project.override(name, mem_limit="512m", memswap_limit="512m", cpus=0.5)
    project.up()
    hosts = [project.container(name) for name in names]
    for host in hosts:
        host.wait_healthy()
    assert "memory limit of 512 MiB leaves" in hosts[2].retry("trilith", "status", "--all")
    loads = [Load(host) for host in hosts]
    for bucket in names:
        loads[0].s3.create_bucket(Bucket=bucket)
    hosts[0].retry("trilith", "bucket", "add", "coded", "--coded=2+1")
    earlier = Load(hosts[0], 10)
    for bucket in ("default", "coded"):
        earlier.burst(earlier.put, bucket, 8, 32 * MIB)

    disk = hosts[2].run("sh", "-c", "cd /data; echo chunk-*").strip()
    hosts[2].retry("trilith", "status")
    hosts[2].run("trilith", "process", "stop", disk)
    hosts[2].run("find", f"/data/{disk}", "-mindepth", "1", "-delete")
    hosts[2].retry("trilith", "disk", "replace", disk)
    with ExitStack() as stack:
        for host in hosts:
            stack.enter_context(unharmed(host))
        for load, bucket in [*zip(loads, names, strict=True)][::-1][:count]:
            load.run(bucket)
        hosts[2].retry("trilith", "status")
        for bucket in ("default", "coded"):
            earlier.burst(earlier.get, bucket, 8, 32 * MIB)
