"""Commands against a server with scripted responses."""

import json

from click.testing import CliRunner, Result

from api.cli.main import main
from tests.api.client.http_script import Script, Step, answering

KEYS = {"AWS_ACCESS_KEY_ID": "ROOT", "AWS_SECRET_ACCESS_KEY": "root-secret", "TRILITH_DIR": "", "AWS_CA_BUNDLE": ""}


def trilith(script: Script, *arguments: str) -> Result:
    """Run a command against the scripted server."""
    return CliRunner().invoke(main, [*arguments, "--endpoint", script.endpoint], env=KEYS)


def json_response(**values: object) -> Step:
    """A response in JSON. Without the header, the next request would fail once, and pause before its retry."""
    return answering(200, json.dumps(values).encode(), headers="Connection: close\r\n")


def requests(script: Script) -> list[str]:
    """Method and path of all requests."""
    return [" ".join(seen.head.decode().split(" ")[:2]) for seen in script.seen]
