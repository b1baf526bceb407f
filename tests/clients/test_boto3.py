"""boto3, current and of Debian 12: common requests, the transfer manager, and features of the current version."""

from pathlib import Path

import pytest

from tests.clients.environments import debian, environment
from tests.clients.programs import Programs

pytestmark = pytest.mark.clients


@pytest.mark.guarantee
@pytest.mark.parametrize("scenario", ["boto3_core", "boto3_transfers"])
def test_current_boto3_does_everyday_work(programs: Programs, scenario: str) -> None:
    programs.scenario(environment("aws"), scenario)


def test_current_boto3_uses_virtual_host_style(programs: Programs) -> None:
    programs.scenario(environment("aws"), "boto3_core", programs.store.virtual)


@pytest.mark.parametrize("https", [False, pytest.param(True, marks=pytest.mark.guarantee)], ids=["http", "https"])
def test_current_boto3_sends_checksums_and_writes_conditionally(programs: Programs, https: bool) -> None:
    programs.scenario(environment("aws"), "boto3_current", programs.store.https if https else "")


@pytest.mark.parametrize("scenario", ["boto3_core", "boto3_transfers"])
def test_boto3_of_debian_does_everyday_work_without_checksums(programs: Programs, scenario: str) -> None:
    debian("python3-boto3", "/usr/lib/python3/dist-packages/boto3/__init__.py")
    programs.scenario(Path("/usr/bin/python3"), scenario)


@pytest.mark.guarantee
def test_current_boto3_manages_users_roles_policies_and_acls(programs: Programs) -> None:
    programs.scenario(environment("aws"), "boto3_iam")
