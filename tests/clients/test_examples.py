"""The examples of docs/use/clients.md for boto3 and rclone work as written, with a key for one bucket."""

import json

import pytest

from tests.clients.environments import environment, program
from tests.clients.manual_examples import example
from tests.clients.programs import Programs
from tests.clients.scenarios.steps import new_name

pytestmark = pytest.mark.clients


@pytest.fixture
def bucket(programs: Programs, request: pytest.FixtureRequest) -> str:
    """A new bucket. The programs get the key of a user who may use only this bucket, or the prefix in the parameter."""
    name = new_name("photos")
    endpoint, operator = (programs.store.roles.access(operator=each).endpoint for each in (False, True))
    programs.trilith("mb", name, "--endpoint", endpoint)
    permissions = ("--bucket", name + getattr(request, "param", ""), "--permissions", "read,write,delete,list")
    user = json.loads(programs.trilith("user", "add", name, *permissions, "--endpoint", operator, "--json"))
    programs.environ |= {
        "AWS_ENDPOINT_URL": endpoint,
        "AWS_ACCESS_KEY_ID": user["access_key"],
        "AWS_SECRET_ACCESS_KEY": user["secret_key"],
    }
    (programs.folder / "cat.jpg").write_text("a cat")
    return name


def test_the_example_for_boto3_stores_reads_and_presigns(programs: Programs, bucket: str) -> None:
    body, link = programs(environment("aws"), "-c", example("boto3").replace("photos", bucket)).splitlines()
    assert body == "b'a cat'"
    assert "X-Amz-Signature=" in link


def test_the_remote_for_rclone_copies_a_single_file(programs: Programs, bucket: str) -> None:
    remote = example("rclone").replace("http://127.0.0.1:9000", programs.store.access.endpoint)
    (programs.folder / "rclone.conf").write_text(remote)
    rclone = (program("rclone"), "--config", "rclone.conf")
    programs(*rclone, "copyto", "cat.jpg", f"trilith:{bucket}/cat.jpg")
    assert programs(*rclone, "cat", f"trilith:{bucket}/cat.jpg") == "a cat"


@pytest.mark.parametrize("bucket", ["/team/"], indirect=True)
def test_the_remote_for_rclone_copies_into_the_prefix_of_a_user(programs: Programs, bucket: str) -> None:
    remote = example("rclone").replace("http://127.0.0.1:9000", programs.store.access.endpoint)
    (programs.folder / "rclone.conf").write_text(remote)
    rclone, team = (program("rclone"), "--config", "rclone.conf", "--retries", "1"), f"trilith:{bucket}/team"
    programs(*rclone, "copy", "cat.jpg", f"{team}/")
    programs(*rclone, "copyto", "cat.jpg", f"{team}/other.jpg")
    programs(*rclone, "copy", "--include", "cat.jpg", ".", f"{team}/pictures")
    listed = programs(*rclone, "lsf", "--recursive", "--files-only", f"{team}/")
    assert sorted(listed.split()) == ["cat.jpg", "other.jpg", "pictures/cat.jpg"]
    programs(*rclone, "copyto", "cat.jpg", f"trilith:{bucket}/outside.jpg", refused="403")
