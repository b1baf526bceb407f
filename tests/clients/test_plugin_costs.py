"""The costs of the pytest plugin beside those of moto's server. `-s` shows them; the seconds need an idle machine."""

import subprocess
import time
from statistics import median

import botocore.session
import pytest

from cluster.ports import free_loopback_ports
from pytest_trilith import _run_server
from tests.clients.environments import environment
from tests.clients.proxies import is_listening
from tests.seeded import random_bytes

STARTS, RESETS = 5, 20


def cpu_s(process) -> float:
    return time.clock_gettime(~process.pid << 3 | 2)  # the clock that clock_getcpuclockid(3) returns


@pytest.mark.clients
@pytest.mark.bench
def test_the_plugin_starts_about_as_cheaply_as_moto(monkeypatch) -> None:
    monkeypatch.delenv("PYTHONDONTWRITEBYTECODE", raising=False)
    python, session = environment("moto"), botocore.session.get_session()

    def with_bucket(url, access_key, secret_key):
        keys = {"aws_access_key_id": access_key, "aws_secret_access_key": secret_key}
        s3 = session.create_client("s3", "us-east-1", endpoint_url=url, **keys)
        s3.create_bucket(Bucket="first")
        return s3

    costs = {"moto": [], "plugin": [], "reset": []}
    for port in free_loopback_ports(1 + STARTS):  # a start lasts until the first bucket exists
        began, line = time.monotonic(), [python, "-m", "moto.server", "-H", "127.0.0.1", "-p", str(port)]
        with subprocess.Popen(line, stderr=subprocess.DEVNULL) as moto:
            try:
                while moto.poll() is None and not is_listening(port):
                    time.sleep(0.005)
                with_bucket(f"http://127.0.0.1:{port}", "any", "any").close()
                costs["moto"].append((time.monotonic() - began, cpu_s(moto)))
            finally:
                moto.kill()
        began = time.monotonic()
        with _run_server(like_minio=True) as server:
            server.reset()
            with_bucket(server.endpoint, server.access_key, server.secret_key).close()
            costs["plugin"].append((time.monotonic() - began, cpu_s(server._process)))
    with _run_server(like_minio=True) as server:
        for _ in range(1 + RESETS):
            s3 = with_bucket(server.endpoint, server.access_key, server.secret_key)
            for number in range(20):
                s3.put_object(Bucket="first", Key=str(number), Body=random_bytes(1000 * number))
            began, before = time.monotonic(), cpu_s(server._process)
            server.reset()
            costs["reset"].append((time.monotonic() - began, cpu_s(server._process) - before))
            s3.close()
    # The first round compiles the programs.
    wall, cpu = ({name: median(one[at] for one in rounds[1:]) for name, rounds in costs.items()} for at in (0, 1))
    for unit, found in (("seconds", wall), ("CPU seconds", cpu)):
        figures = ", ".join(f"{name} {value:.3f}" for name, value in found.items())
        print(f"{unit}: {figures}, plugin / moto {found['plugin'] / found['moto']:.2f}")  # noqa: T201
    assert cpu["plugin"] <= 2 * cpu["moto"]  # the aim is 1.5, and a busy machine has measured 1.4 to 1.51
