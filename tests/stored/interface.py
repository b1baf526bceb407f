"""Reads the public interface from the program in this checkout, to compare it with that of a release or to record it.

    .venv/bin/python -m tests.stored.interface > tests/stored/interface.json

`interface.json` describes the latest release. Before you record a release, add its new routes to `routes.py`.
"""

import contextlib
import importlib
import io
import json
import re
import sys
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Any
from unittest.mock import patch
from urllib.parse import urlencode

import click
import msgspec
import trio
from botocore.auth import S3SigV4Auth, SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials

from api.cli.commands import SHORT_COMMANDS
from api.cli.main import main
from api.protocols.iam.protocol import responses as iam_responses
from api.protocols.rest import errors as rest_errors
from api.protocols.s3.protocol import errors as s3_errors
from api.protocols.s3.protocol.operations import OPERATIONS
from cluster.config import Config
from cluster.errors import Corrupt, OutcomeUnknown, Refused, TrilithError, Unavailable
from cluster.exit_codes import CommandExit, RoleExit
from cluster.limits import RENAMED_SETTINGS
from tests.api.whole_cluster import ACCESS, SECRET, WholeCluster, running_cluster
from tests.http_response import HttpResponse
from tests.stored.error_codes import produced_codes
from tests.stored.routes import STEPS

ROOT = Path(__file__).parents[2]
ROLES = ("api", "api.steward", "chunkd", "metaraft")

_OTHER_KINDS = {"(unavailable)": Unavailable, "(outcome unknown)": OutcomeUnknown, "(corrupt)": Corrupt}


def commands(command: click.Command = main, name: str = "") -> Iterator[tuple[str, click.Command]]:
    """This command and all below it with their names, including short names and synonyms."""
    context = command.make_context(name, [], resilient_parsing=True)
    command = context.command
    yield name, command
    if not isinstance(command, click.Group):
        return
    unlisted = SHORT_COMMANDS if command is main else getattr(command, "synonyms", ())
    for inner in sorted({*command.list_commands(context), *unlisted}):
        if (found := command.get_command(context, inner)) is not None:
            yield from commands(found, f"{name} {inner}".strip())


def flags(command: click.Command) -> list[str]:
    """The flags that a command accepts, and the environment variables that replace them as `$NAME`."""
    options = [option for option in command.params if isinstance(option, click.Option)]
    names = {name for option in options for name in (*option.opts, *option.secondary_opts)}
    return sorted(names | {f"${option.envvar}" for option in options if option.envvar})


def argument_counts(command: click.Command) -> list[int]:
    """The numbers of positional arguments, up to 4, that a command's parser accepts."""
    arguments = [argument for argument in command.params if isinstance(argument, click.Argument)]
    least = sum(abs(argument.nargs) for argument in arguments if argument.required)
    most = sum(4 if argument.nargs < 0 else argument.nargs for argument in arguments)
    return list(range(least, min(most, 4) + 1))


def role_flags(role: str) -> list[str]:
    """The flags in the usage line of `python -P -m ROLE --help`."""
    printed = io.StringIO()
    with (
        patch.object(sys, "argv", [role, "--help"]),
        contextlib.redirect_stdout(printed),
        contextlib.suppress(SystemExit),
    ):
        importlib.import_module(f"{role}.__main__").main()
    return sorted(re.findall(r"--[a-z-]+", printed.getvalue().partition("\n\n")[0]))


def configuration_keys() -> list[str]:
    """The keys of cluster.toml with their sections, including previous names."""
    return sorted(
        {
            *_keys(Config, ""),
            *(f"{section}.{name}" for section in RENAMED_SETTINGS for name in RENAMED_SETTINGS[section]),
        }
    )


def _keys(struct: Any, section: str) -> Iterator[str]:
    for field in msgspec.structs.fields(struct):
        hints = (field.type, *getattr(field.type, "__args__", ()))
        if inner := [hint for hint in hints if hasattr(hint, "__struct_fields__")]:
            yield from _keys(inner[0], f"{section}{field.encode_name}.")
        else:
            yield section + field.encode_name


def exit_codes() -> dict[str, int]:
    """The exit codes of the command and of the roles."""
    return {f"command {code.name}": code for code in CommandExit} | {f"role {code.name}": code for code in RoleExit}


def error_codes() -> set[str]:
    """The codes of the errors that the product constructs."""
    paths = [path for top in ("cluster", "metaraft", "chunkd", "api", "trilith") for path in (ROOT / top).rglob("*.py")]
    documents = {operation.none for operation in OPERATIONS if operation.none not in operation.errors}
    return produced_codes(path.read_text("utf-8") for path in paths) - documents  # `none` is a code or an XML root


def error_responses(code: str) -> dict[str, str]:
    """The status and the code that each dialect sends for a refusal with this code, or for one of `_OTHER_KINDS`."""
    error: TrilithError = _OTHER_KINDS.get(code, Refused)(code, "a message")
    responses = {
        "iam": iam_responses.error_response("iam", error, "id"),
        "rest": rest_errors.error_response(error, "id"),
        "s3": s3_errors.error_response(error, "id", "host", "/"),
    }
    return {dialect: f"{response.status} {response.error_code}" for dialect, response in responses.items()}


def s3_words() -> dict[str, list[str]]:
    """The optional parameters and the headers of each S3 operation that is implemented."""
    return {each.name: sorted({*each.parameters, *each.understood}) for each in OPERATIONS if each.support == "full"}


async def s3_response(cluster: WholeCluster, request: str) -> str:
    """The outcome of an S3 request such as `GET /default?cors`. Additional words are headers, such as `name:value`.

    The request has no body, and finds the object `default/k`.
    """
    method, target, *headers = request.split(" ")
    await cluster.put("/objects/k", b"content")
    given = dict(header.split(":") for header in headers)
    return _outcome(await _signed(cluster, "s3", AWSRequest(method, f"http://test{target}", given, b"")))


async def iam_response(cluster: WholeCluster, action: str, parameters: Iterable[str] = (), *, sign: bool = True) -> str:
    """The outcome of an action such as `iam:ListUsers`, with the value `x` for each parameter."""
    service, name = action.split(":")
    form = {"Action": name, "Version": iam_responses.VERSIONS[service], **dict.fromkeys(parameters, "x")}
    headers, body = {"content-type": "application/x-www-form-urlencoded"}, urlencode(form).encode()
    if sign:
        response = await _signed(cluster, service, AWSRequest("POST", "http://test/", headers, body))
    else:
        response = await cluster.call("POST", "/", body, headers, key=None)
    return _outcome(response) + (" (unsupported parameter)" if b"is not supported" in response.body else "")


async def _signed(cluster: WholeCluster, service: str, request: AWSRequest) -> HttpResponse:
    signer = S3SigV4Auth if service == "s3" else SigV4Auth
    signer(Credentials(ACCESS, SECRET), service, "us-east-1").add_auth(request)
    headers = {name.lower(): value for name, value in request.headers.items()}
    return await cluster.call(request.method, request.url.removeprefix("http://test"), request.data, headers, key=None)


def _outcome(response: HttpResponse) -> str:
    """The status with the error code, or with the root element of the XML."""
    root = re.match(rb"<\?xml[^>]*>\s*<(\w+)", response.body)
    return f"{response.status} {response.headers.get('x-error-code', root[1].decode() if root else '')}".strip()


async def metrics(cluster: WholeCluster) -> dict[str, str]:
    """The type of each metric."""
    response = await cluster.call("GET", "/metrics", app=cluster.apps.operator)
    return dict(re.findall(r"^# TYPE (\S+) (\S+)", response.body.decode(), re.MULTILINE))


async def openapi(cluster: WholeCluster) -> dict[str, dict[str, list[str]]]:
    """The names in both OpenAPI documents, from which generated clients take those of their methods, classes and
    fields. The schemas include all fields of the status."""
    operations, schemas = {}, {}
    for port, app in (("object", cluster.apps.object), ("operator", cluster.apps.operator)):
        document = (await cluster.call("GET", "/openapi.json", app=app)).json
        for path, methods in document["paths"].items():
            for method, each in methods.items():
                parameters = [f"{one['in']} {one['name']}" for one in each["parameters"]]
                names = [each["operationId"], f"tag {each['tags'][0]}", *parameters, *_schema_names(each)]
                operations[f"{port} {method.upper()} {path}"] = names
        for name, schema in document["components"]["schemas"].items():
            fields = schema.get("properties", {})
            schemas[f"{port} {name}"] = [" ".join([field, *_schema_names(fields[field])]) for field in fields]
    return {"openapi operations": operations, "openapi schemas": schemas}


def _schema_names(part: Any) -> list[str]:
    return sorted(set(re.findall(r"#/components/schemas/(\w+)", json.dumps(part))))


async def status_fields(cluster: WholeCluster) -> list[str]:
    """The fields that have a value in the status of a new cluster, such as `members.name`."""
    return sorted(set(_fields((await cluster.call("GET", "/status", app=cluster.apps.operator)).json, "")))


def _fields(value: Any, path: str) -> Iterator[str]:
    if isinstance(value, dict):
        for name, inner in value.items():
            if inner is not None:
                yield path + name
                yield from _fields(inner, f"{path}{name}.")
    elif isinstance(value, list):
        for inner in value:
            yield from _fields(inner, path)


def _s3_requests() -> Iterator[str]:
    """The least request of each S3 operation that is implemented, or that reports that nothing is configured."""
    paths = {"service": "/", "bucket": "/default", "object": "/default/k"}
    values = {"partNumber": "1", "uploadId": "none", "id": "none", "x-amz-copy-source": "default/k"}
    for each in sorted(OPERATIONS, key=lambda operation: (operation.method, operation.name)):
        if each.support != "not implemented":
            query = urlencode({**{name: values.get(name, "") for name in each.query}, **dict(each.values)})
            headers = [f"{name}:{values[name]}" for name in each.headers]
            yield " ".join([each.method, f"{paths[each.target]}?{query}".rstrip("?"), *headers])


def _special_responses(codes: Iterable[str]) -> dict[str, dict[str, str]]:
    """The responses for the codes that a dialect does not treat like any other refusal."""
    plain = error_responses("Other")
    found = {code: error_responses(code) for code in [*_OTHER_KINDS, *codes]}
    return {code: sent for code, sent in found.items() if sent != plain | {"rest": f"400 {code}"}}


async def _record() -> dict[str, Any]:
    found, codes = dict(commands()), sorted(error_codes())
    async with running_cluster() as cluster:
        table = cluster.apps.router.iam._operations
        actions = {f"{each.service}:{name}": sorted(each.parameters) for name, each in table.items()}
        served = {
            "status fields": await status_fields(cluster),
            **await openapi(cluster),
            "s3 responses": {request: await s3_response(cluster, request) for request in _s3_requests()},
            "iam actions": dict(sorted(actions.items())),
            "iam responses": {action: await iam_response(cluster, action) for action in sorted(actions)},
            "metrics": dict(sorted((await metrics(cluster)).items())),
        }
    return {
        "commands": {name: flags(command) for name, command in found.items()},
        "argument counts": {name: argument_counts(command) for name, command in found.items()},
        "roles": {role: role_flags(role) for role in ROLES},
        "routes": {port: sorted({step.route for step in steps}) for port, steps in STEPS.items()},
        "s3 operations": dict(sorted(s3_words().items())),
        **served,
        "configuration": configuration_keys(),
        "error codes": codes,
        "error responses": _special_responses(codes),
        "exit codes": dict(sorted(exit_codes().items())),
    }


def _formatted(section: Any) -> str:
    """JSON with one line for each entry of a dictionary."""
    if not isinstance(section, dict):
        return json.dumps(section)
    return "{\n" + ",\n".join(f"  {json.dumps(key)}: {json.dumps(value)}" for key, value in section.items()) + "\n }"


if __name__ == "__main__":
    with contextlib.redirect_stdout(sys.stderr):
        sections = trio.run(_record)
    lines = ",\n".join(f' "{name}": {_formatted(section)}' for name, section in sections.items())
    sys.stdout.write(f"{{\n{lines}\n}}\n")
