"""Commands against a server with scripted responses."""

import json

from click.testing import Result

from tests.api.cli.served import invoke
from tests.api.client.http_script import Script, Step, answering

KEYS = {"AWS_ACCESS_KEY_ID": "ROOT", "AWS_SECRET_ACCESS_KEY": "root-secret", "TRILITH_DIR": "", "AWS_CA_BUNDLE": ""}


def run_on(script: Script, *arguments: str, given: str | bytes | None = None) -> Result:
    """Run a command against the scripted server."""
    return invoke(*arguments, "--endpoint", script.endpoint, code=None, env=KEYS, given=given)


def json_response(**values: object) -> Step:
    """A response in JSON. Without the header, the next request would fail once, and pause before its retry."""
    return answering(200, json.dumps(values).encode(), headers="Connection: close\r\n")


def requests(script: Script) -> list[str]:
    """Method and path of all requests."""
    return [" ".join(seen.head.decode().split(" ")[:2]) for seen in script.seen]
