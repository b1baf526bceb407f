"""The public interface of the latest release still exists: commands, routes, settings, error codes and exit codes.

`stored/interface.json` has the names that the manual of that release teaches, and `stored/interface.py` reads the
interface of this checkout.
"""

import json
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import Any

import pytest

from tests.api.whole_cluster import running_cluster
from tests.stored import interface
from tests.stored.error_codes import produced_codes
from tests.stored.routes import STEPS, wrong_responses

RELEASE = json.loads((Path(__file__).parent / "stored/interface.json").read_text("utf-8"))


def recorded(section: str) -> list[Any]:
    """The entries of a section; those of a dictionary as pairs."""
    entries = RELEASE[section]
    return list(entries.items() if isinstance(entries, dict) else entries)


def missing(section: str, present: Mapping[str, Iterable[Any]]) -> list[str]:
    """The names in a section, and the items listed for them, that are not in `present`."""
    names = [name for name, _ in recorded(section) if name not in present]
    return names + [
        f"{name}: {item}" for name, items in recorded(section) for item in items if item not in present.get(name, items)
    ]


def test_commands_and_flags() -> None:
    present = dict(interface.commands())
    assert missing("commands", {name: interface.flags(command) for name, command in present.items()}) == []
    assert missing("argument counts", {name: interface.argument_counts(each) for name, each in present.items()}) == []


def test_flags_of_the_roles() -> None:
    assert missing("roles", {role: interface.role_flags(role) for role in interface.ROLES}) == []


@pytest.mark.parametrize("port", STEPS)
async def test_routes(port: str) -> None:
    assert missing("routes", {name: [step.route for step in steps] for name, steps in STEPS.items()}) == []
    async with running_cluster() as cluster:
        assert await wrong_responses(cluster, port) == []


def test_s3_operations_with_their_parameters_and_headers() -> None:
    assert missing("s3 operations", interface.s3_words()) == []


async def test_each_s3_operation_is_served() -> None:
    async with running_cluster() as cluster:
        for request, response in recorded("s3 responses"):
            assert await interface.s3_response(cluster, request) == response, request


async def test_each_iam_and_sts_action_is_served_and_accepts_its_parameters() -> None:
    async with running_cluster() as cluster:
        for action, response in recorded("iam responses"):
            assert await interface.iam_response(cluster, action) == response, action
        for action, parameters in recorded("iam actions"):  # unsigned, so that no action changes anything
            assert "unsupported" not in await interface.iam_response(cluster, action, parameters, sign=False), action


async def test_metrics_fields_of_the_status_and_names_in_the_openapi_documents() -> None:
    async with running_cluster() as cluster:
        assert set(recorded("status fields")) - set(await interface.status_fields(cluster)) == set()
        for section, present in (await interface.openapi(cluster)).items():
            assert missing(section, present) == []
        assert set(recorded("metrics")) - (await interface.metrics(cluster)).items() == set()


def test_settings() -> None:
    assert set(recorded("configuration")) - set(interface.configuration_keys()) == set()


def test_error_codes() -> None:
    assert set(recorded("error codes")) - interface.error_codes() == set()


def test_each_dialect_sends_the_same_status_and_code_for_an_error() -> None:
    for code, responses in recorded("error responses"):
        assert interface.error_responses(code) == responses, code


def test_exit_codes() -> None:
    assert set(recorded("exit codes")) - interface.exit_codes().items() == set()


@pytest.mark.parametrize(
    ("source", "counts"),
    [
        ("raise Refused('Code', 'text')", True),
        ("def f(): return Failed('unavailable', 'Code', 'text')", True),
        ("raise Unavailable(error.code if passed else 'Code', 'text')", True),
        ("_CODE = 'Code'\ndef f(): raise Corrupt(_CODE, 'text')", True),
        ("def check(value, code): raise Refused(code, 'text')\ncheck(1, 'Code')", True),
        ("class Setting:\n absent: str\nCORS = Setting(absent='Code')\nraise Refused(CORS.absent, 'text')", True),
        ("STATUS = {'Code': 404}", False),
        ("Operation(errors=('Code',))", False),
        ("if error.code == 'Code': raise Refused(error.code, 'text')", False),
        ("raise Refused('Other', 'Code')", False),
        ("Refused('Code', 'never raised')", False),
        ("_CODE = 'Code'", False),
        ("def check(value, code): raise Refused(code, 'text')\ncheck('Code', 'Other')", False),
    ],
)
def test_a_string_counts_as_an_error_code_only_where_an_error_gets_it(source: str, counts: bool) -> None:
    assert ("Code" in produced_codes([source])) == counts
