"""The AWS CLI as a fixture."""

import json
from pathlib import Path
from typing import Any

import pytest

from tests.clients.environments import environment
from tests.clients.programs import Programs
from tests.clients.scenarios.steps import new_name


class Aws:
    """`aws` of one environment."""

    def __init__(self, programs: Programs, program: Path) -> None:
        self._programs = programs
        self.endpoint = programs.store.access.endpoint
        self._line = (program, "--endpoint-url", self.endpoint)
        self.folder = programs.folder

    def s3(self, *arguments: str | Path, refused: str = "", given: bytes = b"") -> str:
        """Run a command on files; returns its output."""
        return self._programs(*self._line, "s3", *arguments, refused=refused, given=given)

    def api(self, *arguments: str | Path, refused: str = "", **parameters: object) -> dict[str, Any]:
        """Send one S3 request by its name; parameters that are not text are sent as JSON."""
        return self.call("s3api", *arguments, refused=refused, **parameters)

    def call(self, service: str, *arguments: str | Path, refused: str = "", **parameters: object) -> dict[str, Any]:
        """Send one request to a service."""
        named = [
            part
            for name, value in parameters.items()
            for part in (f"--{name.replace('_', '-')}", value if isinstance(value, str) else json.dumps(value))
        ]
        output = self._programs(*self._line, service, *arguments, *named, "--output", "json", refused=refused)
        answer: dict[str, Any] = json.loads(output) if output.strip() and not refused else {}
        return answer

    def configure(self, name: str, value: str) -> None:
        """Set a value of the profile."""
        self._programs(self._line[0], "configure", "set", name, value)

    def profile(self, name: str, keys: dict[str, str]) -> None:
        """Store the keys in a response of IAM or STS as a profile, which `--profile` chooses."""
        names = {
            "AccessKeyId": "access_key_id",
            "SecretAccessKey": "secret_access_key",
            "SessionToken": "session_token",
        }
        for field, setting in names.items():
            if field in keys:
                self.configure(f"profile.{name}.aws_{setting}", keys[field])

    def bucket(self, purpose: str) -> str:
        """Create a bucket; returns its name."""
        name = new_name(purpose)
        self.s3("mb", f"s3://{name}")
        return name


@pytest.fixture
def aws(programs: Programs) -> Aws:
    """The current version."""
    return Aws(programs, environment("aws").with_name("aws"))
