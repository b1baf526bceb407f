"""`trilith policy`: requests and output."""

import json
from pathlib import Path

import pytest
from click.testing import CliRunner

from api.cli.main import main
from tests.api.cli.objects.scripted import KEYS, run_on
from tests.api.client.http_script import answering, error, scripted

DOCUMENT = '{"Statement": "ü"}\n'


def test_a_policy_is_sent_with_the_text_of_the_file_in_utf_8(tmp_path: Path) -> None:
    file = tmp_path / "policy.json"
    for data in (DOCUMENT.encode(), DOCUMENT.encode("utf-16")):
        file.write_bytes(data)
        for source, given in ((str(file), None), ("-", data)):
            with scripted(answering(204)) as script:
                done = run_on(script, "policy", "set", "photos", source, given=given)
            assert done.exit_code == 0, done.output
            assert script.seen[0].head.startswith(b"PUT /buckets/photos/policy ")
            assert script.seen[0].body == DOCUMENT.encode()
            assert script.seen[0].header("x-amz-confirm-remove-self-bucket-access") == ""
    with scripted(answering(204)) as script:
        run_on(script, "policy", "set", "photos", str(file), "--confirm-remove-self-bucket-access")
    assert script.seen[0].header("x-amz-confirm-remove-self-bucket-access") == "true"


@pytest.mark.parametrize("options", [[], ["--json"]])
def test_a_shown_policy_cannot_control_the_terminal(options: list[str]) -> None:
    with scripted(answering(200, '{"Id": "\x9b\x85\u2028\u202e"}'.encode())) as script:
        assert run_on(script, "policy", "show", "photos", *options).stdout == '{"Id": "\\u009b\\u0085\\u2028\\u202e"}\n'


def test_a_policy_is_shown_and_removed() -> None:
    for options in ([], ["--json"]):
        with scripted(answering(200, DOCUMENT.encode())) as script:
            assert json.loads(run_on(script, "policy", "show", "photos", *options).stdout) == json.loads(DOCUMENT)
    with scripted(answering(204)) as script:
        assert run_on(script, "policy", "remove", "s3://photos").exit_code == 0
    assert script.seen[0].head.startswith(b"DELETE /buckets/photos/policy ")


def test_a_check_names_the_fault() -> None:
    with scripted(answering(200, b'{"statements": 2}')) as script:
        assert run_on(script, "policy", "check", "-", given=b"{}").stdout == "valid, statements: 2\n"
    assert script.seen[0].target == "/access/check"
    with scripted(answering(400, error("MalformedPolicy"))) as script:
        done = run_on(script, "policy", "check", "-", "--bucket", "photos", given=b"{}")
    assert script.seen[0].target == "/access/check?bucket=photos"
    assert done.exit_code == 1
    assert "MalformedPolicy" in done.stderr


def test_a_check_prints_warnings() -> None:
    with scripted(answering(200, b'{"statements": 1, "warnings": ["statement 1: odd"]}')) as script:
        done = run_on(script, "policy", "check", "-", "--trust", given=b"{}")
    assert script.seen[0].target == "/access/check?kind=trust"
    assert (done.exit_code, done.stderr) == (0, "warning: statement 1: odd\n")


def test_an_explanation_is_asked_for_with_all_that_was_given() -> None:
    question = ["--action", "s3:GetObject", "--resource", "photos/a b", "--user", "app"]
    with scripted(answering(200, b'{"allowed": false, "reason": "denied: so", "note": "no key"}')) as script:
        done = run_on(
            script, "policy", "explain", *question, "--context", "aws:SourceIp=::1", "--policy", "-", given=b"{}"
        )
    assert (done.stdout, done.stderr) == ("denied: so\n", "note: no key\n")
    expected = "/access/explain?action=s3%3AGetObject&resource=photos%2Fa%20b&user=app&aws%3ASourceIp=%3A%3A1"
    assert (script.seen[0].target, script.seen[0].body) == (expected, b"{}")
    refused = CliRunner().invoke(main, ["policy", "explain", *question, "--context", "user=eve"], env=KEYS)
    assert refused.exit_code == 2
    assert "KEY=VALUE" in refused.stderr


def test_an_empty_file_is_refused_and_not_taken_for_no_policy(tmp_path: Path) -> None:
    (tmp_path / "empty").write_text("\n")
    for arguments in (
        ["set", "photos", str(tmp_path / "empty")],
        ["explain", "--action", "s3:ListAllMyBuckets", "--policy", str(tmp_path / "empty")],
    ):
        done = CliRunner().invoke(main, ["policy", *arguments, "--endpoint", "http://127.0.0.1:1"], env=KEYS)
        assert done.exit_code == 1
        assert "EmptyFile" in done.stderr
