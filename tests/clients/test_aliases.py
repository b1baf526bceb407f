"""Unchanged clients read a snapshot under its alias, after the bucket itself has lost everything."""

import json
import shutil

import pytest

from tests.clients.environments import environment, program
from tests.clients.files import files_of, plant
from tests.clients.programs import Client, Programs
from tests.clients.rclone_command import rclone  # noqa: F401 (a fixture)
from tests.clients.scenarios.steps import MIB, content

pytestmark = pytest.mark.clients


def snapshot(programs: Programs, bucket: str) -> str:
    """Take a snapshot, and return its alias."""
    words = ("bucket", "snapshot", bucket, "before", "--json", "--endpoint", programs.store.access.endpoint)
    return json.loads(programs.trilith(*words))["alias"]


def test_rclone_and_the_aws_cli_read_a_snapshot_and_copy_from_it(rclone: Client, programs: Programs) -> None:  # noqa: F811
    bucket, source = rclone.bucket("past"), plant(rclone.folder / "source")
    (source / "large").write_bytes(content(17 * MIB))
    rclone("sync", "--s3-upload-cutoff=5M", source, bucket)
    name = bucket.removeprefix("t:")
    alias = snapshot(programs, name)
    rclone("delete", bucket)
    rclone("rcat", f"{bucket}/a.txt", given=b"written later")

    rclone("check", source, f"t:{alias}")
    rclone("check", "--download", "--fast-list", "--s3-list-chunk=2", source, f"t:{alias}")
    rclone("rcat", "--retries=1", f"t:{alias}/new", given=b"x", refused="read-only")
    rclone("deletefile", "--retries=1", f"t:{alias}/a.txt", refused="read-only")

    aws = Client(programs, environment("aws").with_name("aws"), "--endpoint-url", programs.store.access.endpoint, "s3")
    aws("sync", f"s3://{alias}", rclone.folder / "target")
    assert files_of(rclone.folder / "target") == files_of(source)
    aws("cp", "--recursive", f"s3://{alias}", f"s3://{name}")  # the large file by UploadPartCopy
    rclone("check", "--download", source, bucket)


@pytest.mark.skipif(not shutil.which("duckdb"), reason="needs duckdb with httpfs on PATH; conda-forge has both")
def test_duckdb_queries_the_tables_of_a_snapshot(rclone: Client, programs: Programs) -> None:  # noqa: F811
    access, name = programs.store.access, rclone.bucket("tables").removeprefix("t:")
    setup = (
        "SET autoinstall_known_extensions = false; LOAD httpfs; "
        f"CREATE SECRET (TYPE s3, KEY_ID '{access.access_key}', SECRET '{access.secret_key}', "
        f"ENDPOINT '{access.endpoint.removeprefix('http://')}', URL_STYLE 'path', USE_SSL false);"
    )

    def sql(statement: str) -> str:
        line = (program("duckdb"), "-unsigned", "-csv", "-noheader")  # conda-forge does not sign its extensions
        return programs(*line, "-c", setup + statement).splitlines()[-1]

    def write(rows: int) -> None:
        table = f"SELECT range AS n, range % 3 AS part FROM range({rows})"
        sql(f"COPY ({table}) TO 's3://{name}/t' (FORMAT parquet, PARTITION_BY part, OVERWRITE_OR_IGNORE)")

    write(100_000)
    alias = snapshot(programs, name)
    write(10)
    totals = "SELECT count(*), sum(n) FROM 's3://{}/t/**/*.parquet'"
    assert sql(totals.format(name)) == "10,45"
    assert sql(totals.format(alias)) == f"100000,{sum(range(100_000))}"
