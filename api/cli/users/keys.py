"""`trilith key`: access keys of users.

Secrets are read from files or standard input, never from the command line, where other processes can see them. The
command itself generates the values that the user omits, so that a retry sends the same request. A generated secret is
printed once. A secret that the user gave is never printed.
"""

import re
import sys
import time
from collections.abc import Callable, Iterator
from datetime import UTC, datetime
from itertools import pairwise
from typing import Any
from urllib.parse import quote

import click
import msgspec

from api.cli.grammar import CommandGroup
from api.cli.options import (
    TEXT,
    DurationType,
    SelectedCluster,
    dir_option,
    json_option,
    load_cluster_config,
    partial_name_option,
    uses_operator_port,
    warn,
)
from api.cli.output import print_json
from api.client.progress import escape_for_terminal
from api.client.value_warnings import prefix_warning
from api.core.access.permissions import refuse_partial_names
from api.operator.schema import DetailedUserEntry, KeyDetails, UserPage
from cluster.errors import Refused
from cluster.identity import random_credentials, read_credentials
from cluster.input_files import input_file_name, read_secret, read_text
from cluster.local.key_files import record_given_secret, replace_root_secret
from trilith._client.http import HttpClient, decode
from trilith._protocol.folder_names import PARTIAL_NAME_OPTION
lazy from api.host.sharing import ChangePublisher
lazy from cluster.host_files import ROOT_KEY

PERMISSIONS = ("read", "write", "delete", "list", "past", "snapshot", "import", "all")
_PAIRING_HINT = "give one --permissions for all buckets, or one after each --bucket"
_SECRET_CHARS_MAX = 128
_ROOT_SECRET = re.compile(r"[!-~]{8,128}")


class _PermissionsType(click.ParamType[list[str]]):
    """A click type for a comma-separated list of permissions."""

    name = "permissions"

    def convert(self, value: str, param: click.Parameter | None, ctx: click.Context | None) -> list[str]:
        """Split the value at commas, and check that each part is a known permission."""
        permissions = [permission.strip().lower() for permission in value.split(",")]
        for permission in permissions:
            if permission not in PERMISSIONS:
                self.fail(f"{permission!r} is not one of {', '.join(PERMISSIONS)}", param, ctx)
        return permissions


class BucketPermissionsCommand(click.Command):
    """A command class for commands that use `permission_options`. It checks the order of --bucket and --permissions,
    which the command's function cannot see."""

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Parse the arguments. Refuse several --bucket and several --permissions unless they alternate, because pairing
        them would be a guess."""
        given = self.make_parser(ctx).parse_args(list(args))[2]
        names = [each.name for each in given if each.name in ("buckets", "permissions")]
        is_mixed = any(first == second for first, second in pairwise(names))
        if is_mixed and names.count("buckets") == names.count("permissions") and not ctx.resilient_parsing:
            raise click.UsageError(f"the order of --bucket and --permissions is ambiguous: {_PAIRING_HINT}", ctx)
        return super().parse_args(ctx, args)


def permission_options[**P, R](function: Callable[P, R]) -> Callable[P, R]:
    """Add the options --bucket, --permissions and --partial-name to a command. The command passes them to
    `permission_request_fields`."""
    function = partial_name_option(function)
    for option in (
        click.option(
            "--permissions",
            type=_PermissionsType(),
            multiple=True,
            metavar="PERMISSIONS",
            help=f"Any of {','.join(PERMISSIONS)}. Give it once for all buckets, or once for each --bucket.",
        ),
        click.option(
            "--bucket",
            "buckets",
            type=TEXT,
            multiple=True,
            metavar="BUCKET[/FOLDER/]",
            help="The bucket or folder to which --permissions apply. Nothing else is allowed. Repeatable.",
        ),
    ):
        function = option(function)
    return function


def new_key_options[**P, R](function: Callable[P, R]) -> Callable[P, R]:
    """Add the options for a new access key, including its permissions, to a command. The command passes them to
    `new_key_request_fields`."""
    for option in (
        click.option("--description", type=TEXT, help="What the key is for."),
        click.option(
            "--expires",
            type=DurationType(),
            metavar="TIME",
            help="The key expires after this time, such as 12h or 30d.",
        ),
        click.option(
            "--secret-key-file", help="File with the secret key, or - for standard input (default: generated)."
        ),
        click.option("--access-key", type=TEXT, help="The access key (default: generated)."),
    ):
        function = option(function)
    return permission_options(function)


@click.group(cls=CommandGroup)
def key() -> None:
    """List, add, change and remove access keys.

    To replace the key of a user without an interruption:

    \b
    trilith key add ann            switch the applications to the new key,
    trilith key list ann           find the old access key,
    trilith key remove ACCESS_KEY  and remove it
    """


@key.command("list")
@click.argument("name", metavar="[USER]", type=TEXT, required=False)
@uses_operator_port
def show(name: str | None, cluster: SelectedCluster, as_json: bool) -> None:
    """List the access keys of USER, or of all users."""
    with cluster.operator() as client:
        users = [each for each in list_all_users(client) if name in (None, each.name)]
    if name is not None and not users:
        raise Refused("NoSuchUser", f"there is no user {name!r}", detail={"status": "404"})
    keys = [(user.name, each) for user in users for each in user.keys]
    if as_json:
        print_json({"keys": [{"user": user, **msgspec.structs.asdict(each)} for user, each in keys]})
        return
    for user, each in keys:
        click.echo(escape_for_terminal("  ".join((user, *access_key_listing_columns(each)))))


@key.command(cls=BucketPermissionsCommand)
@click.argument("name", type=TEXT)
@new_key_options
@uses_operator_port
def add(name: str, cluster: SelectedCluster, as_json: bool, **options: Any) -> None:
    """Add an access key to user NAME. A generated secret is shown only once.

    With --bucket and --permissions, the key is limited to that subset of the user's permissions.
    """
    body = new_key_request_fields(**options)
    made = post_json(cluster.operator(), f"/users/{quote(name, safe='')}/keys", body)
    print_new_credentials(made, body, options["secret_key_file"], as_json=as_json)


@key.command("set")
@click.argument("access_key", type=TEXT)
@click.option(
    "--active/--inactive",
    default=None,
    help="Activate or deactivate the key. Requests with an inactive key are refused.",
)
@click.option(
    "--expires",
    type=DurationType(never=True),
    metavar="TIME",
    help="The key expires after this time, such as 12h or 30d, or never.",
)
@uses_operator_port
def change(access_key: str, active: bool | None, expires: int | None, cluster: SelectedCluster, as_json: bool) -> None:
    """Deactivate the key ACCESS_KEY, activate it again, or change when it expires."""
    body: dict[str, Any] = {} if active is None else {"active": active}
    if expires is not None:
        body["expires"] = _iso_time_from_now(expires) if expires else None
    if not body:
        raise click.UsageError("nothing to change; give --inactive, --active or --expires")
    cluster.operator().send_json("PUT", _access_key_api_path(access_key), body).body()
    print_json({"access_key": access_key, **body}) if as_json else click.echo(
        f"changed {escape_for_terminal(access_key)}"
    )


@key.command("remove")
@click.argument("access_key", type=TEXT)
@uses_operator_port
def rm(access_key: str, cluster: SelectedCluster, as_json: bool) -> None:
    """Remove the key ACCESS_KEY."""
    cluster.operator().call("DELETE", _access_key_api_path(access_key)).body()
    print_json({"access_key": access_key, "removed": True}) if as_json else click.echo(
        f"removed {escape_for_terminal(access_key)}"
    )


@key.command("show-root")
@dir_option("the cluster")
@json_option
def show_root(directory: str | None, as_json: bool) -> None:
    """Print the root key. Run this on a host of the cluster."""
    config = load_cluster_config(directory)
    root = read_credentials(config.path(config.identity.credentials))
    if as_json:
        print_json({"access_key": root.access_key, "secret_key": root.secret_key})
    else:
        click.echo(f"access key  {root.access_key}\nsecret key  {root.secret_key}")


@key.command("rotate-root")
@click.option("--secret-key-file", help="File with the new secret key, or - for standard input (default: generated).")
@click.option(
    "--revoke", is_flag=True, help="Revoke the old secret key immediately, and everything that was created with it."
)
@dir_option("the cluster")
def rotate_root(secret_key_file: str | None, revoke: bool, directory: str | None) -> None:
    """Replace root's secret key on all hosts, while the cluster runs.

    The old secret key keeps working for two hours.

    The access key stays the same, because it identifies the account.
    """
    secret = random_credentials().secret_key if secret_key_file is None else _read_secret(secret_key_file)
    config = load_cluster_config(directory)  # drops root privileges, so it comes after reading the secret file
    if not _ROOT_SECRET.fullmatch(secret):
        raise Refused(
            "BadSecret", "the secret key is not valid: it must be 8 to 128 printable ASCII characters without spaces"
        )
    sharing = ChangePublisher(config)
    until_s = replace_root_secret(config, secret, lambda: sharing.publish_local_files(ROOT_KEY), revoke=revoke)
    if secret_key_file is not None:
        record_given_secret(config, secret)
    until = datetime.fromtimestamp(until_s, UTC).strftime("%Y-%m-%d %H:%M UTC")
    click.echo("the root key has a new secret key, which `trilith key show-root` prints")
    click.echo("the old one is refused" if revoke else f"the old one works until {until}")
    sharing.report_late_hosts()


def permission_request_fields(
    buckets: tuple[str, ...], permissions: tuple[list[str], ...], *, is_partial: bool
) -> dict[str, Any]:
    """Return the request fields for --bucket and --permissions, or an empty dict if neither is given.

    Raises click.UsageError if the options cannot be paired, and Refused (PartialName) for a folder without its slash.
    """
    if buckets and not permissions:
        raise click.UsageError(f"--bucket needs --permissions: any of {','.join(PERMISSIONS)}")
    if permissions and not buckets:
        raise click.UsageError("--permissions needs --bucket BUCKET[/FOLDER/], to say where they apply")
    for bucket_or_prefix in buckets:
        warn(prefix_warning(bucket_or_prefix.partition("/")[2]))
    if not is_partial:
        refuse_partial_names(buckets, PARTIAL_NAME_OPTION)
    partial = {"partial_name": True} if is_partial else {}
    if len(buckets) == 1 or len(permissions) == 1:
        return {"buckets": buckets, "rights": [permission for each in permissions for permission in each], **partial}
    if len(buckets) != len(permissions):
        raise click.UsageError(
            f"{len(permissions)} --permissions cannot be paired with {len(buckets)} --bucket: {_PAIRING_HINT}"
        )
    grants = [{"buckets": [bucket], "rights": each} for bucket, each in zip(buckets, permissions, strict=True)]
    return {"grants": grants, **partial} if grants else {}


def new_key_request_fields(
    access_key: str | None,
    secret_key_file: str | None,
    expires: int | None,
    description: str | None,
    buckets: tuple[str, ...],
    permissions: tuple[list[str], ...],
    *,
    is_partial: bool,
) -> dict[str, Any]:
    """Return the request fields for a new access key, and generate the credentials that were not given.

    Raises Refused (BadSecret) for an invalid secret key, and click.UsageError for conflicting options.
    """
    granted = permission_request_fields(buckets, permissions, is_partial=is_partial)
    made = random_credentials()
    body: dict[str, Any] = {
        "access_key": made.access_key if access_key is None else access_key,
        "secret_key": made.secret_key if secret_key_file is None else _read_secret(secret_key_file),
    }
    if expires is not None:
        body["expires"] = _iso_time_from_now(expires)
    if description is not None:
        body["description"] = description
    return body | granted


def post_json(client: HttpClient, path: str, body: dict[str, Any]) -> dict[str, Any]:
    """POST a JSON object, and return the decoded response."""
    return decode(client.send_json("POST", path, body), dict[str, Any])


def print_new_credentials(
    made: dict[str, Any], body: dict[str, Any], secret_key_file: str | None, *, as_json: bool
) -> None:
    """Print the new user or key. The secret is printed only if it was generated."""
    if secret_key_file is None:
        made = made | {"secret_key": body["secret_key"]}
    if "warning" in made:
        click.echo(f"warning: {escape_for_terminal(made['warning'])}", err=True)
    if as_json:
        print_json(made)
        return
    for name, value in made.items():
        if value and name != "warning":
            label = "permissions" if name == "rights" else name.replace("_", " ")
            click.echo(f"{label:<13} {escape_for_terminal(value)}")


def access_key_listing_columns(access_key: KeyDetails) -> Iterator[str]:
    """Yield the columns that describe an access key in a listing."""
    yield access_key.access_key
    if not access_key.active:
        yield "inactive"
    if access_key.rights is not None:
        yield f"only {access_key.rights}"
    if access_key.expires is not None:
        yield f"expires {access_key.expires}"
    if access_key.used is not None:
        yield f"last used {access_key.used}"
    if access_key.description:
        yield f"({access_key.description})"


def list_all_users(client: HttpClient) -> Iterator[DetailedUserEntry]:
    """Yield all users with their permissions and keys, sorted by name."""
    after: str | None = ""
    while after is not None:
        query = {"details": "true"} | ({"after": after} if after else {})
        page = decode(client.call("GET", "/users", query=query), UserPage[DetailedUserEntry])
        yield from page.users
        after = page.next


def _access_key_api_path(access_key: str) -> str:
    return f"/keys/{quote(access_key, safe='')}"


def _iso_time_from_now(seconds: int) -> str:
    return datetime.fromtimestamp(time.time() + seconds, UTC).isoformat(timespec="seconds")


def _read_secret(source: str) -> str:
    """Read the secret from the first line of a file, or of standard input (-). Raises Refused (BadSecret), with a
    message that does not quote the secret."""
    text = read_secret(source) if source == "-" and sys.stdin.isatty() else read_text(source)
    secret = text.strip().partition("\n")[0].strip()  # password managers print other fields after the first line
    if not secret or len(secret) > _SECRET_CHARS_MAX:
        name = input_file_name(source)
        raise Refused("BadSecret", f"the first line of {name} is not a secret key: 8 to {_SECRET_CHARS_MAX} characters")
    return secret
