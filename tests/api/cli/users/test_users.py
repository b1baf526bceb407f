"""`trilith user`: requests and output; no secret key is on a command line or in an error message."""

import json
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import pytest

from tests.api.cli.objects.scripted import KEYS, run_on
from tests.api.cli.served import invoke
from tests.api.client.http_script import Script, Step, answering, error, hanging_up, scripted

SECRET = "a-secret-of-the-user"


def created(**made: str) -> Step:
    """The response to a POST."""
    return answering(201, json.dumps(made).encode())


def sent(script: Script) -> dict[str, Any]:
    """The JSON of the first request."""
    body: dict[str, Any] = json.loads(script.seen[0].body)
    return body


@pytest.fixture
def secret_file(tmp_path: Path) -> Path:
    """A file with a secret key, as an editor leaves it."""
    file = tmp_path / "secret"
    file.write_text(SECRET + "\n")
    return file


def test_a_generated_key_is_shown_once() -> None:
    made = []
    for _ in range(2):
        with scripted(created(name="ann", id="i", access_key="a")) as script:
            done = run_on(script, "user", "add", "ann")
        assert done.exit_code == 0
        assert script.seen[0].target == "/users"
        assert script.seen[0].signed_with == "ROOT:root-secret"
        body = sent(script)
        assert set(body) == {"name", "access_key", "secret_key", "id"}
        assert (len(body["access_key"]), len(body["secret_key"]), len(body["id"])) == (20, 40, 64)
        assert done.stdout.splitlines()[-1].split() == ["secret", "key", body["secret_key"]]
        made.append(body)
    assert not set(made[0].values()) & set(made[1].values()) - {"ann"}


def test_a_given_secret_key_is_sent_and_not_shown(secret_file: Path) -> None:
    given = ["--access-key", "AK", "--canonical-id", "the-id", "--display-name", "Ann ü", "--email", "a@b"]
    for source, standard_input in ((str(secret_file), None), ("-", SECRET), ("-", SECRET + "\nmore")):
        answer = created(name="ann", id="the-id", display_name="Ann ü", email="a@b", access_key="AK")
        with scripted(answer) as script:
            done = run_on(
                script, "user", "add", "ann", *given, "--secret-key-file", source, "--json", given=standard_input
            )
        assert sent(script) == {
            "name": "ann",
            "access_key": "AK",
            "secret_key": SECRET,
            "id": "the-id",
            "display_name": "Ann ü",
            "email": "a@b",
        }
        assert "secret_key" not in json.loads(done.stdout)
        assert SECRET not in done.output


def test_a_retry_sends_the_same_request() -> None:
    busy = answering(503, error("NoQuorum"), headers="Retry-After: 0\r\n")
    with scripted(hanging_up, busy, created(name="ann", access_key="a")) as script:
        done = run_on(script, "user", "add", "ann")
    assert done.exit_code == 0, done.output
    assert len({seen.body for seen in script.seen}) == 1
    assert len({seen.header("Idempotency-Key") for seen in script.seen}) == 1


@pytest.mark.parametrize("text", ["", "\n", SECRET * 9], ids=["empty", "empty line", "too long"])
def test_an_invalid_secret_file_is_refused_before_anything_is_sent(tmp_path: Path, text: str) -> None:
    (tmp_path / "secret").write_text(text)
    with scripted(created()) as script:
        for source, given in ((str(tmp_path / "secret"), None), ("-", text)):
            done = run_on(script, "key", "add", "ann", "--secret-key-file", source, given=given)
            assert done.exit_code == 1
            assert "BadSecret" in done.stderr
            assert SECRET not in done.output
        missing = run_on(script, "user", "add", "ann", "--secret-key-file", str(tmp_path / "none"))
        assert missing.exit_code == 3
        assert script.seen == []
        assert run_on(script, "key", "add", "ann").exit_code == 0  # the one request that the script expects


def test_keys_and_users_are_added_and_removed(secret_file: Path) -> None:
    with scripted(created(user="a/b", access_key="AK")) as script:
        done = run_on(script, "key", "add", "a/b", "--access-key", "AK", "--secret-key-file", str(secret_file))
    assert (done.exit_code, script.seen[0].target) == (0, "/users/a%2Fb/keys")
    assert sent(script) == {"access_key": "AK", "secret_key": SECRET}
    assert SECRET not in done.output
    for arguments, target in ((("user", "rm", "a b"), "/users/a%20b"), (("key", "rm", "A/K"), "/keys/A%2FK")):
        with scripted(answering(204)) as script:
            assert run_on(script, *arguments).exit_code == 0
        assert script.seen[0].head.startswith(b"DELETE ")
        assert script.seen[0].target == target


def listed(name: str, permissions: list[str] | None, **keys: dict[str, Any]) -> dict[str, Any]:
    """A user in a listing. A key has the facts that are not as usual."""
    usual = {"active": True, "created": "", "expires": None, "used": None, "description": "", "rights": None}
    user = {"name": name, "id": "i", "display_name": name.title(), "email": "", "created": "", "access_keys": [*keys]}
    return user | {"rights": permissions, "keys": [{"access_key": key} | usual | facts for key, facts in keys.items()]}


def test_all_pages_are_listed_with_permissions_and_keys() -> None:
    narrow = {"active": False, "expires": "2030", "used": "2026", "description": "web", "rights": "read on music"}
    bob = listed("Bob", None) | {"arn": "arn:aws:iam::1:user/Bob"}
    pages = (
        {"users": [listed("ann", ["all in its own account"], AK1={}, AK2={})], "next": "ann"},
        {"users": [listed("App", ["read on music", "policy P"], AK3=narrow), bob], "next": None},
    )
    steps = [answering(200, json.dumps(page).encode()) for page in pages]
    with scripted(*steps) as script:
        assert run_on(script, "user", "list").stdout.splitlines() == [
            "ann (Ann)  all in its own account",
            "  AK1",
            "  AK2",
            "App  read on music; policy P",
            "  AK3  inactive  only read on music  expires 2030  last used 2026  (web)",
            "Bob  no key  arn:aws:iam::1:user/Bob",
        ]
    assert [seen.target for seen in script.seen] == ["/users?details=true", "/users?details=true&after=ann"]
    with scripted(*steps) as script:
        users = json.loads(run_on(script, "user", "ls", "--json").stdout)["users"]
    assert [user["access_keys"] for user in users] == [["AK1", "AK2"], ["AK3"], []]


def test_permissions_and_expiry_are_sent_with_a_user_and_with_a_key() -> None:
    options = ["--bucket", "photos", "--bucket", "music/2026/", "--permissions", "read, Write", "--expires", "30d"]
    for arguments in (["user", "add"], ["key", "add"]):
        with scripted(created(access_key="a")) as script:
            done = run_on(script, *arguments, "app", *options)
        assert done.exit_code == 0, done.output
        body = sent(script)
        assert (body["buckets"], body["rights"]) == (["photos", "music/2026/"], ["read", "write"])
        left = datetime.fromisoformat(body["expires"]) - datetime.now(UTC)
        assert timedelta(days=29, hours=23) < left <= timedelta(days=30)


@pytest.mark.parametrize(
    ("options", "message"),
    [
        (
            ["--bucket", "photos"],
            "--bucket needs --permissions: any of read,write,delete,list,past,snapshot,import,all",
        ),
        (["--permissions", "read"], "--permissions needs --bucket"),
        (
            ["--bucket", "photos", "--permissions", "reed"],
            "'reed' is not one of read, write, delete, list, past, snapshot, import, all",
        ),
        (
            ["--bucket=a", "--bucket=b", "--permissions=read", "--bucket=c", "--permissions=all"],
            "2 --permissions cannot be paired with 3 --bucket",
        ),
        (["--expires", "30"], "'30' is not a duration such as 15m, 12h or 30d"),
        (["--expires", "never"], "'never' is not a duration such as 15m, 12h or 30d"),
    ],
)
def test_a_wrong_option_is_refused_with_what_is_allowed(options: list[str], message: str) -> None:
    done = invoke("user", "add", "app", *options, code=None, env=KEYS)
    assert done.exit_code == 2
    assert message in done.stderr


def test_the_permissions_of_a_user_are_replaced() -> None:
    with scripted(answering(204)) as script:
        done = run_on(script, "user", "set", "a/b", "--bucket", "photos", "--permissions", "all")
    assert done.stdout == "changed a/b\n"
    assert script.seen[0].head.startswith(b"PUT /users/a%2Fb ")
    assert sent(script) == {"buckets": ["photos"], "rights": ["all"]}
    nothing = invoke("user", "set", "app", code=None, env=KEYS)
    assert nothing.exit_code == 2
    assert "give either --bucket and --permissions" in nothing.stderr


def test_a_key_is_changed() -> None:
    for options, body in (
        (["--inactive"], {"active": False}),
        (["--active", "--expires", "never"], {"active": True, "expires": None}),
    ):
        with scripted(answering(204)) as script:
            done = run_on(script, "key", "set", "A/K", *options)
        assert done.exit_code == 0, done.output
        assert script.seen[0].head.startswith(b"PUT /keys/A%2FK ")
        assert sent(script) == body
    nothing = invoke("key", "set", "AK", code=None, env=KEYS)
    assert nothing.exit_code == 2
    assert "nothing to change" in nothing.stderr


@pytest.mark.parametrize(
    ("status", "code", "exit_code"),
    [(400, "InvalidArgument", 1), (409, "UserExists", 1), (404, "NoSuchUser", 3), (403, "AccessDenied", 4)],
)
def test_an_error_does_not_show_the_secret_key(secret_file: Path, status: int, code: str, exit_code: int) -> None:
    for as_json in ((), ("--json",)):
        with scripted(answering(status, error(code))) as script:
            done = run_on(script, "user", "add", "ann", "--secret-key-file", str(secret_file), *as_json)
        assert done.exit_code == exit_code
        assert code in done.output
        assert SECRET not in done.output


def test_no_option_accepts_a_secret_key_as_its_value() -> None:
    for arguments in (["user", "add", "ann"], ["key", "add", "ann"]):
        for option in ("--secret-key", "--secret"):
            # an accepted abbreviation would mean --secret-key-file
            done = invoke(*arguments, option, SECRET, code=None, env=KEYS)
            assert done.exit_code == 2


def test_names_that_are_not_utf8_are_refused() -> None:
    for arguments in (
        ["user", "rm", "\udcff"],
        ["user", "add", "ann", "--display-name", "\udcff"],
        ["key", "rm", "\udcff"],
    ):
        done = invoke(*arguments, code=None, env=KEYS)
        assert done.exit_code == 2
        assert "not UTF-8" in done.stderr


def test_each_command_has_a_help_text() -> None:
    for line in ("user", "user add", "user ls", "user rm", "key", "key add", "key rm", "key set"):
        done = invoke(*line.split(), "--help", code=None)
        assert done.exit_code == 0
        assert f"Usage: main {line}" in done.stdout


def test_a_warning_about_a_key_goes_to_standard_error() -> None:
    with scripted(created(access_key="a", warning="app lacks read")) as script:
        done = run_on(script, "key", "add", "app")
    assert (done.exit_code, done.stderr, "lacks" in done.stdout) == (0, "warning: app lacks read\n", False)


@pytest.mark.parametrize(
    ("words", "body"),
    [
        ("--bucket a --bucket b --permissions read", {"buckets": ["a", "b"], "rights": ["read"]}),
        ("--bucket a --permissions read --permissions list", {"buckets": ["a"], "rights": ["read", "list"]}),
        (
            "--bucket a --permissions read --bucket b --permissions write,list",
            {"grants": [{"buckets": ["a"], "rights": ["read"]}, {"buckets": ["b"], "rights": ["write", "list"]}]},
        ),
    ],
)
def test_permissions_are_paired_with_their_buckets(words: str, body: dict[str, Any]) -> None:
    with scripted(answering(204, headers="x-warning: ann keeps the permissions from policy Wide\r\n")) as script:
        done = run_on(script, "user", "set", "ann", *words.split())
    assert sent(script) == body
    assert done.stderr == "warning: ann keeps the permissions from policy Wide\n"


@pytest.mark.parametrize("command", ["user add", "user set", "key add"])
def test_permissions_in_an_ambiguous_order_are_refused(command: str) -> None:
    words = f"{command} ann --bucket a --bucket b --permissions read --bucket c --permissions write --permissions list"
    with scripted() as script:
        done = run_on(script, *words.split())
    assert (done.exit_code, "ambiguous" in done.stderr) == (2, True)
