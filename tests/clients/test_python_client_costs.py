"""The CPU time of `trilith.Client` beside that of botocore, which does the work of boto3. `-s` shows the figures."""

import time
from contextlib import closing
from functools import partial
from statistics import median

import botocore.session
import pytest

from cluster.limits import KIB, MIB
from pytest_trilith import _run_server
from tests.seeded import random_bytes

ROUNDS = 5


@pytest.mark.bench
@pytest.mark.parametrize(("size", "calls", "ratio_max"), [(4 * KIB, 100, 0.5), (64 * MIB, 1, 1.0)])
def test_the_client_takes_less_cpu_time_than_boto3(size, calls, ratio_max):
    data, costs = random_bytes(size), {}
    with _run_server(like_minio=False) as server:
        keys = {"aws_access_key_id": server.access_key, "aws_secret_access_key": server.secret_key}
        box = server.client.create_bucket("box")
        session = botocore.session.get_session()
        with closing(session.create_client("s3", "us-east-1", endpoint_url=server.endpoint, **keys)) as s3:
            # Both clients read an object with a CRC-64/NVME, which is the cheapest checksum that botocore verifies.
            works = {
                ("PUT", "trilith"): partial(box.put, "ours", data),
                ("PUT", "boto3"): partial(s3.put_object, Bucket="box", Key="theirs", Body=data),
                ("GET", "trilith"): lambda: box.get("ours").content,
                ("GET", "boto3"): lambda: s3.get_object(Bucket="box", Key="ours")["Body"].read(),  # noqa: PLW0108
            }
            for _ in range(1 + ROUNDS):
                for name, work in works.items():
                    began = time.process_time()
                    for _ in range(calls):
                        work()
                    costs.setdefault(name, []).append((time.process_time() - began) / calls)
            assert works["GET", "trilith"]() == works["GET", "boto3"]() == data
            assert "Checksum" in type(s3.get_object(Bucket="box", Key="ours")["Body"]).__name__
    ratios = []
    for method in ("PUT", "GET"):
        ours, theirs = (median(costs[method, client][1:]) for client in ("trilith", "boto3"))
        ratios.append(ours / theirs)
        print(f"{method} of {size} bytes: {1000 * ours:.2f} ms, boto3 {1000 * theirs:.2f} ms")  # noqa: T201
    assert max(ratios) <= ratio_max
