"""`trilith kms`: manages the KMS keys (also called named keys) that encrypt objects."""

import os
import time
from collections.abc import Callable, Iterator
from typing import Any
from urllib.parse import quote

import click

from api.cli.grammar import CommandGroup
from api.cli.options import (
    TEXT,
    SelectedCluster,
    apply_option_decorators,
    uses_operator_port,
    yes_option,
)
from api.cli.output import confirm, print_json, print_message, progress_meter
from api.client.progress import escape_for_terminal
from api.core.kms.schema import NamedKeyEntry, NamedKeyList
from cluster.errors import Refused
from cluster.input_files import read_nonempty_file, read_secret, read_text
from cluster.text import plural
from trilith._client.http import HttpClient, decode

_POLL_S = 0.5

_USABILITY_CHECK_S = 10
"""How long `kms rotate` waits without progress before it checks whether the KMS key is usable."""

_STALL_HINT_S = 60
"""How long `kms rotate` waits without progress in rewrapping data keys before it prints a troubleshooting hint."""

_NOBODY = "none"


@click.group(cls=CommandGroup)
def kms() -> None:
    """Add, rotate and remove the keys that encrypt objects.

    Clients name a key as NAME, as alias/NAME or by its ARN, whose region and account are ignored. An SSE-KMS request
    that names no key, or alias/aws/s3, uses the key `default`. A cluster can have 10,000 keys, each with up to 100
    listed users. Trilith does not serve the AWS KMS API.

    If cluster.key is lost for good, and the cluster has a new one, run `trilith kms rotate NAME` for each key in the
    cluster, so that new objects can be written. Run `trilith kms set NAME --vault URL --vault-token-file FILE` for each
    key in Vault. Then delete the unreadable objects. The status is degraded until you do.
    """


def _kms_key_options[**P, R](function: Callable[P, R]) -> Callable[P, R]:
    """Add the options that `kms add` and `kms set` share to a command. The command passes them to
    `_kms_request_body`."""
    users = "A user who may use the key without a policy; * for everybody, none for nobody. Repeatable."
    file = "File with the Vault token, or - for standard input (default: VAULT_TOKEN)."
    options = (
        click.option("--for", "users", type=TEXT, multiple=True, metavar="USER", help=users),
        click.option("--vault", "url", type=TEXT, metavar="URL", help="Keep the key in this Vault or OpenBao."),
        click.option(
            "--vault-mount", "mount", type=TEXT, help="Mount path of Vault's transit engine (default: transit)."
        ),
        click.option("--vault-key", "key", type=TEXT, help="Name of the key in Vault (default: NAME)."),
        click.option("--vault-namespace", "namespace", type=TEXT, help="The Vault namespace."),
        click.option("--vault-token-file", "secret", metavar="FILE", help=file),
        click.option(
            "--vault-role-id",
            "role_id",
            type=TEXT,
            help="Log in to Vault with this AppRole id. --vault-token-file then contains the secret id.",
        ),
        click.option(
            "--vault-kubernetes-role",
            "kubernetes_role",
            type=TEXT,
            help="Log in to Vault with this role, as the pod's Kubernetes service account.",
        ),
        click.option(
            "--vault-auth-mount",
            "auth_mount",
            type=TEXT,
            help="Mount path of Vault's auth method, if it is not the default.",
        ),
        click.option(
            "--vault-ca", "ca", metavar="FILE", help="CA certificates to trust for Vault, instead of the system's."
        ),
        click.option(
            "--vault-cert", "certificate", metavar="FILE", help="Client certificate for Vault, followed by its key."
        ),
    )
    return apply_option_decorators(function, options)


@kms.command()
@click.argument("name", type=TEXT)
@_kms_key_options
@uses_operator_port
def add(name: str, cluster: SelectedCluster, as_json: bool, **options: Any) -> None:
    """Create the encryption key NAME, in the cluster or in Vault.

    Root may use the key, and so may the users of root's account whose policies allow kms:GenerateDataKey and
    kms:Decrypt on it. Use --for to allow additional users.

    With an AppRole, allow `update` on auth/approle/role/ROLE/secret-id/lookup, so that the status can warn before the
    secret id expires. With --vault-kubernetes-role, the token comes from the file TRILITH_VAULT_JWT_FILE, or else from
    the pod's service account.
    """
    body = {"name": name, **_kms_request_body(**options)}
    _print_key(decode(cluster.operator().send_json("POST", "/kms", body), NamedKeyEntry), as_json=as_json)


@kms.command("set")
@click.argument("name", type=TEXT)
@_kms_key_options
@uses_operator_port
def change(name: str, cluster: SelectedCluster, as_json: bool, **options: Any) -> None:
    """Change the users who may use the key NAME, or its Vault address or credentials."""
    body = _kms_request_body(**options)
    if not body:
        raise click.UsageError("nothing to change; give --for or one of the --vault options")
    _update_key(name, body, cluster, as_json=as_json)


@kms.command("list")
@uses_operator_port
def ls(cluster: SelectedCluster, as_json: bool) -> None:
    """List the keys, with the number of objects that each key encrypts."""
    found = decode(cluster.operator().call("GET", "/kms"), NamedKeyList)
    if as_json:
        print_json(found)
        return
    for entry in found.keys:
        click.echo("\n".join(_kms_key_output_lines(entry)))
        if entry.warning:
            click.echo(escape_for_terminal(f"  {entry.warning}"))
    for name, count in found.unreadable.items():
        click.echo(f"{escape_for_terminal(name)}  removed  {plural(count, 'unreadable object')}")


@kms.command()
@click.argument("name", type=TEXT)
@click.option("--no-wait", is_flag=True, help="Do not wait until all objects are rewrapped.")
@uses_operator_port
def rotate(name: str, no_wait: bool, cluster: SelectedCluster, as_json: bool) -> None:
    """Add a new version to the key NAME, and rewrap the data keys of its objects with that version. Object data is not
    rewritten.

    The steward does the work, and continues if this command is interrupted.

    A key in Vault is rotated there too. If the Vault credentials may not do that, first rotate it in Vault yourself.
    Raise Vault's min_decryption_version only after the command has printed `done`. Older backups need the older
    versions.
    """
    with cluster.operator() as client:
        entry = decode(client.send_json("POST", f"{_kms_key_path(name)}/rotate", {}, idempotent=False), NamedKeyEntry)
        warning = entry.warning
        if not no_wait and not entry.problem:
            entry = _wait_until_data_keys_rewrapped(client, entry)
            entry.warning = warning
    _print_key(entry, as_json=as_json)
    if not entry.outdated and not as_json:
        click.echo(f"done: all its objects use version {entry.version}")


@kms.command()
@click.argument("name", type=TEXT)
@uses_operator_port
def disable(name: str, cluster: SelectedCluster, as_json: bool) -> None:
    """Disable the key NAME. Reads and writes of the objects that it encrypts are refused until it is enabled again.

    Clients can still list and delete those objects.
    """
    _update_key(name, {"enabled": False}, cluster, as_json=as_json)


@kms.command()
@click.argument("name", type=TEXT)
@uses_operator_port
def enable(name: str, cluster: SelectedCluster, as_json: bool) -> None:
    """Allow the use of the key NAME again."""
    _update_key(name, {"enabled": True}, cluster, as_json=as_json)


@kms.command("remove")
@click.argument("name", type=TEXT)
@click.option(
    "--in-use", is_flag=True, help="Remove the key even if objects use it. Those objects become permanently unreadable."
)
@yes_option
@uses_operator_port
def rm(name: str, in_use: bool, yes: bool, cluster: SelectedCluster, as_json: bool) -> None:
    """Remove the key NAME. A key that locked versions use, or that is a default, is never removed.

    A key in Vault is not deleted there. A new key with the same name does not make the objects readable again, and
    `trilith check` reports them until you delete them. To destroy a key completely, also delete the earlier backups and
    rotate the cluster key.
    """
    try:
        _delete_key(name, cluster, in_use=False)
    except Refused as error:
        if error.code != "NamedKeyInUse":
            raise
        if not in_use:
            advice = "--in-use removes the key anyway, which makes those objects permanently unreadable"
            raise Refused(error.code, f"{error.message}; {advice}") from None
        if not yes:
            print_message(
                f"{escape_for_terminal(error.message)}. Without the key, those objects are permanently unreadable."
            )
            confirm("the key was not removed")
        _delete_key(name, cluster, in_use=True)
    print_json({"name": name, "removed": True}) if as_json else click.echo(f"removed {escape_for_terminal(name)}")


def _delete_key(name: str, cluster: SelectedCluster, *, in_use: bool) -> None:
    cluster.operator().call("DELETE", _kms_key_path(name), query={"in_use": "true"} if in_use else None).body()


def _update_key(name: str, body: dict[str, Any], cluster: SelectedCluster, *, as_json: bool) -> None:
    _print_key(decode(cluster.operator().send_json("PUT", _kms_key_path(name), body), NamedKeyEntry), as_json=as_json)


def _kms_request_body(users: tuple[str, ...], **options: str | None) -> dict[str, Any]:
    """Return the request fields for the options that were given."""
    vault = {name: value for name, value in options.items() if value is not None}
    for name, what in (("secret", "token"), ("ca", "certificate"), ("certificate", "certificate")):
        if name in vault:
            vault[name] = read_nonempty_file(read_secret if name == "secret" else read_text, vault[name], what).strip()
    if "url" in vault and not vault.keys() & {"secret", "kubernetes_role"}:
        if "role_id" in vault or not os.environ.get("VAULT_TOKEN"):
            raise click.UsageError("--vault needs --vault-token-file, or a token in the variable VAULT_TOKEN")
        vault["secret"] = os.environ["VAULT_TOKEN"].strip()
    body: dict[str, Any] = {"vault": vault} if vault else {}
    return body | ({"users": [] if users == (_NOBODY,) else users} if users else {})


def _wait_until_data_keys_rewrapped(client: HttpClient, entry: NamedKeyEntry) -> NamedKeyEntry:
    """Poll the KMS key until the data keys of all its objects are rewrapped (encrypted again with its newest version),
    and return its final state.

    Raises Refused if the key is disabled (NamedKeyDisabled) or cannot be used (NamedKeyUnusable).
    """
    with progress_meter(in_bytes=False) as progress:
        progress.start("rewrapping", entry.outdated)
        stalled_at: float | None = time.monotonic() + _STALL_HINT_S
        ask_at = time.monotonic() + _USABILITY_CHECK_S
        while left := entry.outdated:
            if not entry.enabled:
                raise Refused("NamedKeyDisabled", "the key was disabled; rewrapping continues once it is enabled")
            time.sleep(_POLL_S)
            entry = decode(client.call("GET", _kms_key_path(entry.name)), NamedKeyEntry)
            if entry.outdated < left:
                progress.add(left - entry.outdated)
                stalled_at, ask_at = time.monotonic() + _STALL_HINT_S, time.monotonic() + _USABILITY_CHECK_S
            elif time.monotonic() > ask_at:
                _require_kms_key_usable(client, entry.name)
                ask_at = time.monotonic() + _USABILITY_CHECK_S
            elif stalled_at is not None and time.monotonic() > stalled_at:
                print_message(
                    f"nothing was rewrapped for {_STALL_HINT_S} s; see `trilith status` and the steward's log"
                )
                stalled_at = None
    return entry


def _require_kms_key_usable(client: HttpClient, name: str) -> None:
    # Fetch the list of all KMS keys, because only that request checks the connection to Vault.
    for entry in decode(client.call("GET", "/kms"), NamedKeyList).keys:
        if entry.name == name and entry.problem:
            raise Refused("NamedKeyUnusable", f"rewrapping continues once the key can be used: {entry.problem}")


def _print_key(entry: NamedKeyEntry, *, as_json: bool) -> None:
    if entry.warning:
        print_message(f"warning: {escape_for_terminal(entry.warning)}")
    print_json(entry) if as_json else click.echo("\n".join(_kms_key_output_lines(entry)))


def _kms_key_output_lines(entry: NamedKeyEntry) -> Iterator[str]:
    uses = plural(entry.versions, "object") + (f", {plural(entry.uploads, 'upload')}" if entry.uploads else "")
    state = "enabled" if entry.enabled else "disabled"
    yield escape_for_terminal(f"{entry.name}  {state}  version {entry.version}  {uses}  {entry.arn}")
    if (vault := entry.vault) is not None:
        namespace = f", namespace {vault.namespace}" if vault.namespace else ""
        yield escape_for_terminal(f"  in Vault at {vault.url}: {vault.mount}/{vault.key}{namespace}")
    if entry.users:
        yield escape_for_terminal(f"  for {', '.join(entry.users)}")
    if entry.outdated:
        yield f"  {entry.outdated:,} to be rewrapped with this version"
    if entry.problem:
        yield escape_for_terminal(f"  cannot be used: {entry.problem}")


def _kms_key_path(name: str) -> str:
    return f"/kms/{quote(name, safe='')}"
