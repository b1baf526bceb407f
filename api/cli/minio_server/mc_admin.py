"""Emulates the `mc admin` commands that init jobs use, including their names in older `mc` releases.

Helm charts read the policies of a user or a group from the line of the `info` output that begins with `Policy`.
"""

import json
import sys

import click

from api.cli.minio_server.mc_aliases import McGroup, RemotePath, target_argument
from api.operator.minio.admin.client import AdminClient
from api.operator.minio.admin.encryption import decrypt, encrypt
from cluster.errors import Refused, suppress_refused
from cluster.input_files import read_bytes
from cluster.text import decode_json

_LINE_MAX = 1024

admin, users, groups, policies, service_accounts, access_keys, config, service = (
    McGroup(name) for name in ("admin", "user", "group", "policy", "svcacct", "accesskey", "config", "service")
)
for _group in (users, groups, policies, access_keys, config, service):
    admin.add_command(_group)
users.add_command(service_accounts)

_name_argument = click.argument("name")
_ignored_json_option = click.option("--json", is_flag=True, expose_value=False)


def call_admin(target: RemotePath, route: str, body: bytes | dict[str, object] = b"", /, **query: str) -> bytes:
    """Call a route of MinIO's admin API with the alias's credentials, and return the response body. See
    `AdminClient.call_admin`."""
    with AdminClient(target.access, region="") as client:
        return client.call_admin(route, body, **query)


def _decrypt_json(target: RemotePath, body: bytes) -> dict[str, dict[str, str]]:
    found: dict[str, dict[str, str]] = json.loads(decrypt(target.access.secret_key, body))
    return found


@admin.command()
@target_argument
@_ignored_json_option
def info(target: RemotePath) -> None:
    click.echo(json.dumps({"status": "success", "info": json.loads(call_admin(target, "GET info"))}))


@config.command("set")
@target_argument
@click.argument("words", nargs=-1, required=True)
def set_config(target: RemotePath, words: tuple[str, ...]) -> None:
    pairs = (word.partition("=") for word in words)
    line = " ".join(
        f'{key}="{value}"' if " " in value and value[0] != '"' else key + sign + value for key, sign, value in pairs
    )
    call_admin(target, "PUT set-config-kv", encrypt(target.access.secret_key, line.encode()))


@service.command()
@target_argument
@click.option("--wait", "-w", is_flag=True, expose_value=False)
@_ignored_json_option
def restart(target: RemotePath) -> None:
    """Restart the server. New connections wait during the restart, so the next command can follow immediately."""
    call_admin(target, "POST service", action="restart")


# ---- users and groups


@users.command("add")
@target_argument
@click.argument("name", required=False)
@click.argument("secret", required=False)
def add_user(target: RemotePath, name: str | None, secret: str | None) -> None:
    """Add a user. If NAME or SECRET is missing, it is read from standard input, one per line."""
    name, secret = (given or sys.stdin.readline(_LINE_MAX).rstrip("\r\n") for given in (name, secret))
    call_admin(target, "PUT add-user", {"secretKey": secret, "status": "enabled"}, accessKey=name)


@users.command("info")
@target_argument
@_name_argument
def show_user(target: RemotePath, name: str) -> None:
    found = json.loads(call_admin(target, "GET user-info", accessKey=name))
    click.echo(f"AccessKey: {name}\nStatus: {found['status']}\nPolicyName: {found.get('policyName', '')}")


@users.command("list")
@target_argument
def list_users(target: RemotePath) -> None:
    for name, user in _decrypt_json(target, call_admin(target, "GET list-users")).items():
        click.echo(f"{user['status']} {name} {user.get('policyName', '')}")


@users.command("remove")
@target_argument
@_name_argument
def remove_user(target: RemotePath, name: str) -> None:
    call_admin(target, "DELETE remove-user", accessKey=name)


@groups.command("add")
@target_argument
@_name_argument
@click.argument("members", nargs=-1)
def add_group(target: RemotePath, name: str, members: tuple[str, ...]) -> None:
    call_admin(target, "PUT update-group-members", json.dumps({"group": name, "members": members}).encode())


@groups.command("info")
@target_argument
@_name_argument
def show_group(target: RemotePath, name: str) -> None:
    found = json.loads(call_admin(target, "GET group", group=name))
    members = ",".join(found["members"] or ())
    click.echo(f"Group: {name}\nStatus: {found['status']}\nPolicy: {found['policy']}\nMembers: {members}")


def _add_enable_or_disable_command(group: click.Group, verb: str, parameter: str) -> None:
    """Add the subcommand `verb`, which is `enable` or `disable`, to the user or group commands."""

    @group.command(verb)
    @target_argument
    @_name_argument
    def switch(target: RemotePath, name: str) -> None:
        call_admin(target, f"PUT set-{group.name}-status", status=f"{verb}d", **{parameter: name})


for _verb in ("enable", "disable"):
    _add_enable_or_disable_command(users, _verb, "accessKey")
    _add_enable_or_disable_command(groups, _verb, "group")


# ---- keys


@service_accounts.command("add")
@target_argument
@click.argument("user", default="")
@click.option("--access-key", default="")
@click.option("--secret-key", default="")
@click.option("--policy", "file")
@click.option("--name", default="")
@click.option("--description", "--comment", default="")
def add_key(
    target: RemotePath, user: str, access_key: str, secret_key: str, file: str | None, name: str, description: str
) -> None:
    """Create an access key, and print it with its secret key."""
    fields: dict[str, object] = {"targetUser": user, "accessKey": access_key, "secretKey": secret_key}
    fields |= {"name": name, "description": description}
    try:
        fields |= {"policy": decode_json(read_bytes(file), dict[str, object])} if file else {}
    except ValueError as error:
        raise Refused("MalformedPolicy", f"{file} is not a policy: {error}") from None
    made = _decrypt_json(target, call_admin(target, "PUT add-service-account", fields))["credentials"]
    click.echo(f"Access Key: {made['accessKey']}\nSecret Key: {made['secretKey']}")


@service_accounts.command("info")
@target_argument
@_name_argument
def show_key(target: RemotePath, name: str) -> None:
    click.echo(json.dumps(_decrypt_json(target, call_admin(target, "GET info-service-account", accessKey=name))))


access_keys.add_command(add_key, "create")
access_keys.add_command(show_key)


# ---- policies


@policies.command("create")
@target_argument
@_name_argument
@click.argument("file")
def create_policy(target: RemotePath, name: str, file: str) -> None:
    call_admin(target, "PUT add-canned-policy", read_bytes(file), name=name)


policies.add_command(create_policy, "add")


@policies.command("info")
@target_argument
@_name_argument
def show_policy(target: RemotePath, name: str) -> None:
    click.echo(call_admin(target, "GET info-canned-policy", name=name))


@policies.command("list")
@target_argument
def list_policies(target: RemotePath) -> None:
    click.echo("\n".join(json.loads(call_admin(target, "GET list-canned-policies"))))


@policies.command("set")
@target_argument
@click.argument("names")
@click.argument("holder")
def set_policies(target: RemotePath, names: str, holder: str) -> None:
    """Replace the policies of a HOLDER, which is `user=NAME` or `group=NAME`."""
    kind, _, name = holder.partition("=")
    if kind not in ("user", "group") or not name:
        raise click.UsageError(f"{holder!r} is neither user=NAME nor group=NAME")
    query = {"policyName": names, "userOrGroup": name, "isGroup": json.dumps(kind == "group")}
    call_admin(target, "PUT set-user-or-group-policy", **query)


def _add_attach_or_detach_command(verb: str) -> None:
    """Add the subcommand `verb`, which is `attach` or `detach`, to `mc admin policy`."""

    @policies.command(verb)
    @target_argument
    @click.argument("names", nargs=-1, required=True)
    @click.option("--user", "-u", default="")
    @click.option("--group", "-g", default="")
    def associate(target: RemotePath, names: tuple[str, ...], user: str, group: str) -> None:
        change: dict[str, object] = {"user": user, "group": group, "policies": ",".join(names).split(",")}
        with suppress_refused("XMinioAdminPolicyChangeAlreadyApplied"):
            call_admin(target, f"POST idp/builtin/policy/{verb}", change)


_add_attach_or_detach_command("attach")
_add_attach_or_detach_command("detach")
