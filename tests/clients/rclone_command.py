"""rclone as a fixture."""

import pytest

from tests.clients.environments import program
from tests.clients.programs import Client, Programs


@pytest.fixture
def rclone(programs: Programs) -> Client:
    """The installed rclone without log messages, with the cluster as the remote `t:`."""
    programs.environ |= {
        "RCLONE_CONFIG_T_TYPE": "s3",
        "RCLONE_CONFIG_T_PROVIDER": "Other",
        "RCLONE_CONFIG_T_ENV_AUTH": "true",
        "RCLONE_CONFIG_T_ENDPOINT": programs.store.access.endpoint,
    }
    return Client(programs, program("rclone"), "--quiet", make_bucket="mkdir", scheme="t:")
