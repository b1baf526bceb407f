"""`trilith bucket`: requests and output."""

import json

import pytest

from tests.api.cli.objects.scripted import json_response, requests, run_on
from tests.api.cli.served import commands
from tests.api.client.http_script import answering, error, scripted

FACTS = {"objects": 2, "bytes": 2048, "versioning": "off", "copies": 3}


def test_a_bucket_is_made_with_a_number_of_copies() -> None:
    with scripted(json_response(name="box")) as script:
        assert run_on(script, "mb", "box", "--copies", "2").stdout == "made box\n"
    assert (requests(script), script.seen[0].body) == (["PUT /buckets/box"], b'{"copies":2}')
    with scripted(json_response(name="box")) as script:
        assert run_on(script, "mb", "box").exit_code == 0
    assert script.seen[0].body == b""


def test_the_number_of_copies_is_changed() -> None:
    facts = {"copies": 2, "converting": True, "disks": 3}
    with scripted(json_response(**facts)) as script:
        lines = run_on(script, "bucket", "set", "box", "--copies", "2").stdout.splitlines()
    assert lines == ["box", "  copies 2, older objects are being converted"]
    assert (requests(script), script.seen[0].body) == (["PUT /buckets/box/copies"], b'{"copies":2}')
    with scripted(json_response(**facts)) as script:
        printed = run_on(script, "bucket", "set", "box", "--copies", "2", "--json").stdout
    assert json.loads(printed) == {"bucket": "box", **facts}
    assert run_on(script, "bucket", "set", "box", "--copies", "0").exit_code == 2


def test_a_bucket_is_shown_with_missing_disks() -> None:
    mode = json_response(access="public-read", other_statements=2)
    rates = json_response(requests_per_s=None, bytes_per_s=None)
    with scripted(json_response(**FACTS, converting=False, disks=2), json_response(quotas=[]), rates, mode) as script:
        lines = run_on(script, "bucket", "show", "box").stdout.splitlines()
    assert requests(script) == [f"GET /buckets/box{path}" for path in ("", "/quota", "/limits", "/access")]
    assert lines == [
        "box  2 objects  2.0 KiB",
        "  copies 3",
        "  degraded: 3 copies need 3 disks, and there are 2",
        "  versioning off",
        "  access public-read, and 2 other statements in its policy (`trilith policy show`)",
    ]
    denied = answering(403, error("AccessDenied"))
    with scripted(
        json_response(**FACTS, converting=False, disks=3), json_response(quotas=[]), denied, denied
    ) as script:
        assert json.loads(run_on(script, "bucket", "show", "box", "--json").stdout)["copies"] == 3


def test_the_access_mode_is_changed() -> None:
    with scripted(json_response(access="public-read", other_statements=0)) as script:
        lines = run_on(script, "bucket", "set", "box", "--access", "public-read").stdout.splitlines()
    assert lines == ["box", "  access public-read"]
    assert (requests(script), script.seen[0].body) == (["PUT /buckets/box/access"], b'{"access":"public-read"}')
    nothing = run_on(script, "bucket", "set", "box")
    assert nothing.exit_code == 2
    assert "give an option such as --copies, --access, --encrypt or --quota" in nothing.stderr


def test_a_bucket_that_stays_public_is_not_just_called_private() -> None:
    for more, verdict in (({"certain": True}, "still public"), ({"certain": False}, "possibly still public")):
        exposure = {"by": "an ACL", "remedy": "remove it", **more}
        with scripted(json_response(access="private", other_statements=0, still_public=[exposure])) as script:
            lines = run_on(script, "bucket", "set", "box", "--access", "private").stdout.splitlines()
        assert lines[1:] == [
            f"  access private, but {verdict}",
            f"  {verdict} by an ACL",
            "    to remove this access: remove it",
        ]


def test_a_coding_is_chosen_and_shown() -> None:
    with scripted(json_response(name="box", coded="4+2")) as script:
        assert run_on(script, "mb", "box", "--coded", "auto").stdout == "made box, erasure-coded 4+2\n"
    assert script.seen[0].body == b'{"coded":"auto"}'
    with scripted(json_response(copies=None, coded="4+2", converting=False, disks=5)) as script:
        lines = run_on(script, "bucket", "set", "box", "--coded", "4+2").stdout.splitlines()
    assert lines[1:] == [
        "  erasure-coded 4+2 (1.5 times the content)",
        "  degraded: 6 fragments need 6 disks, and there are 5",
    ]
    assert (requests(script), script.seen[0].body) == (["PUT /buckets/box/copies"], b'{"coded":"4+2"}')
    with scripted() as script:
        assert "either" in run_on(script, "bucket", "set", "box", "--coded", "4+2", "--copies", "2").stderr


@pytest.mark.slow
async def test_a_refused_removal_names_what_the_bucket_has_and_a_command_that_works() -> None:
    async with commands(stewards=1) as (trilith, _):
        for name, steps, reason, flags in (
            ("full", [], "has objects in it", "-r"),
            ("hidden", ["bucket set hidden --versioning", "rm hidden/k"], "has versions or delete markers in it", "-r"),
            ("saved", ["bucket snapshot saved monday"], "has objects in it", "-r --force"),
        ):
            await trilith("bucket", "create", name)
            await trilith("put", "-", f"{name}/k", given="x")
            for step in steps:
                await trilith(*step.split())
            message = (await trilith("bucket", "delete", name, code=1)).stderr
            assert f"the bucket {name!r} {reason}. " in message
            assert f"`trilith bucket remove {flags} {name}`" in message
            await trilith("bucket", "remove", *flags.split(), name)
