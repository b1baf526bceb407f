"""`trilith import s3` between two clusters of real processes, interrupted and killed in the middle."""

import json
import os
import signal
import subprocess
from pathlib import Path

import pytest

from api.cli.importing.s3_command import JOBS_DEFAULT
from api.client.s3 import S3Client
from api.migration.importing.listing import list_keys_with_versions
from api.migration.importing.settings import set_versioning
from chaos.harness.local_cluster import LocalCluster
from cluster.exit_codes import CommandExit
from cluster.local.create import ClusterOptions
from tests import folders
from tests.api.migration.importing.buckets import content, put, put_parts
from tests.driver import TRILITH
from tests.long_timeouts import init_cluster
from tests.polling import block_until
from tests.seeded import random_bytes

pytestmark = pytest.mark.probe

OBJECTS = 300


def fill(client: S3Client) -> None:
    client.call("PUT", "/plain").body()
    client.call("PUT", "/history").body()
    set_versioning(client, "history", "Enabled")
    for number in range(OBJECTS):
        put(client, "plain", f"{number % 7}/a b+{number}", b"%d" % number * 40, x_amz_meta_number=str(number))
    for number in range(40):
        put(client, "history", f"ü{number % 8}", b"%d" % number * 5000, x_amz_tagging=f"number={number}")
        if number % 5 == 0:
            client.call("DELETE", f"/history/%C3%BC{number % 8}").body()
    put_parts(client, "history", "parts", random_bytes(5 << 20), random_bytes(5 << 20), b"end")


def test_a_killed_import_continues_and_ends_equal(tmp_path: Path) -> None:
    with (
        folders.short_folder() as folder,
        LocalCluster(init_cluster(folder / "s", ClusterOptions(members=1))) as one,
        LocalCluster(init_cluster(folder / "t", ClusterOptions(members=1))) as two,
    ):
        source, target = one.access(), two.access()
        environment = {
            **os.environ,
            "XDG_STATE_HOME": str(tmp_path),
            "TRILITH_DIR": str(two.folder),
            "SOURCE_ACCESS_KEY_ID": source.access_key,
            "SOURCE_SECRET_ACCESS_KEY": source.secret_key,
        }
        line = [*TRILITH, "import", "s3", source.endpoint, "plain", "history", "--json"]
        with S3Client(source) as ours, S3Client(target) as theirs:
            fill(ours)

            def copied() -> int:
                return (
                    sum(1 for _ in list_keys_with_versions(theirs, "plain"))
                    if b"<Name>plain<" in theirs.call("GET", "/").body()
                    else 0
                )

            for part, number, code in (
                (OBJECTS // 10, signal.SIGINT, CommandExit.INTERRUPTED),
                (OBJECTS // 5, signal.SIGKILL, -signal.SIGKILL),
                (OBJECTS // 2, signal.SIGKILL, -signal.SIGKILL),
            ):
                running = subprocess.Popen(line, env=environment, stdout=subprocess.DEVNULL, stderr=subprocess.PIPE)
                block_until(lambda part=part: copied() >= part, logs=two.log_tails)
                running.send_signal(number)
                assert b"Traceback" not in running.communicate()[1]
                assert running.returncode == code, "it was done before the signal"
            done = subprocess.run(line, env=environment, capture_output=True, text=True, check=False)
            assert done.returncode == 0, (done.stdout, done.stderr)
            found = json.loads(done.stdout)
            assert found["copied"] + found["equal"] == OBJECTS + 49
            assert found["copied"] <= OBJECTS // 2 + 49 + JOBS_DEFAULT  # those in flight may be copied again
            for bucket in ("plain", "history"):
                assert list(content(theirs, bucket)) == list(content(ours, bucket))
            again = subprocess.run(line, env=environment, capture_output=True, text=True, check=True)
            assert json.loads(again.stdout)["copied"] == 0
            following = subprocess.Popen(
                [*line, "--follow"], env=environment, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True
            )
            assert following.stderr is not None
            assert "equal to the source" in following.stderr.readline()
            put(ours, "plain", "new", b"1")
            ours.call("DELETE", "/plain/0/a%20b%2B0").body()
            while "1 copied, 1 deleted" not in (printed := following.stderr.readline()):
                assert printed, following.wait()
            following.send_signal(signal.SIGINT)
            output, errors = following.communicate()
            assert (following.returncode, json.loads(output)["deleted"]) == (0, 1), errors
            assert list(content(theirs, "plain")) == list(content(ours, "plain"))
