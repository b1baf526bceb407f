"""boto3, current and of Debian 12: common requests, the transfer manager, and features of the current version."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.clients.environments import debian, environment
from tests.clients.programs import Programs
from tests.clients.store import Store, running_store

pytestmark = pytest.mark.clients


@pytest.fixture(scope="module", params=["complete", "degraded"])
def store(request: pytest.FixtureRequest) -> Iterator[Store]:
    """Only boto3 also runs on a complete cluster. `tests/parts.py` relies on the name of that case."""
    if request.param == "degraded":
        yield request.getfixturevalue("degraded")
    else:
        with running_store() as complete:
            yield complete


@pytest.mark.guarantee
@pytest.mark.parametrize("scenario", ["boto3_core", "boto3_transfers"])
def test_current_boto3_does_everyday_work(programs: Programs, scenario: str) -> None:
    programs.scenario(environment("aws"), scenario)


def test_current_boto3_uses_virtual_host_style(programs: Programs) -> None:
    programs.scenario(environment("aws"), "boto3_core", programs.store.virtual)


@pytest.mark.parametrize("https", [False, pytest.param(True, marks=pytest.mark.guarantee)], ids=["http", "https"])
def test_current_boto3_sends_checksums_and_writes_conditionally(programs: Programs, https: bool) -> None:
    programs.scenario(environment("aws"), "boto3_current", programs.store.https if https else "")


@pytest.mark.sample("degraded-boto3_core", "degraded-boto3_transfers", rest="soak")
@pytest.mark.parametrize("scenario", ["boto3_core", "boto3_transfers"])
def test_boto3_of_debian_does_everyday_work_without_checksums(programs: Programs, scenario: str) -> None:
    debian("python3-boto3", "/usr/lib/python3/dist-packages/boto3/__init__.py")
    programs.scenario(Path("/usr/bin/python3"), scenario)


@pytest.mark.guarantee
def test_current_boto3_manages_users_roles_policies_and_acls(programs: Programs) -> None:
    programs.scenario(environment("aws"), "boto3_iam")
