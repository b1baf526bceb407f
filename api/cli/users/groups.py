"""`trilith group`: manages groups. Every user in a group has the group's permissions and policies."""

from collections.abc import Sequence
from typing import Any
from urllib.parse import unquote

import click
import msgspec

from api.cli.grammar import CommandGroup
from api.cli.options import TEXT, SelectedCluster, uses_object_port
from api.cli.output import print_json
from api.cli.users.iam import IamClient
from api.cli.users.keys import BucketPermissionsCommand, permission_options, permission_request_fields
from api.client.progress import escape_for_terminal
from api.core.access.permissions import (
    DISABLED_GROUP,
    DISABLING_POLICY,
    POLICY_NAME,
    Grant,
    build_permissions_policy,
    merge_grants,
    parse_permissions_policy,
)
from trilith._client.paths import bucket_path

_name_argument = click.argument("name", type=TEXT)


@click.group(cls=CommandGroup)
def group() -> None:
    """Manage groups of users that share permissions.

    \b
    trilith group add editors ann ben --bucket photos --permissions read,write,list
    trilith group set editors --add-user carl
    """


@group.command("list")
@uses_object_port
def show(cluster: SelectedCluster, as_json: bool) -> None:
    """List the groups with their permissions and users."""
    with IamClient(*cluster) as iam:
        found = [
            _fetch_group_summary(iam, name) for name in iam.list_result_values("ListGroups", "Groups", "GroupName")
        ]
    if as_json:
        print_json({"groups": found})
        return
    for each in found:
        _print_group(each)


@group.command(cls=BucketPermissionsCommand)
@_name_argument
@click.argument("users", metavar="[USER]...", type=TEXT, nargs=-1)
@permission_options
@uses_object_port
def add(name: str, users: tuple[str, ...], cluster: SelectedCluster, as_json: bool, **permission_options: Any) -> None:
    """Create the group NAME, with these users and permissions."""
    document = _build_group_policy(cluster, **permission_options)
    with IamClient(*cluster) as iam:
        iam.call("CreateGroup", GroupName=name)
        try:
            summary = _update_group(iam, name, document, users, ())
        except Exception:
            _delete_group(iam, name)  # removes the half-created group, so that the corrected command can be run again
            raise
    print_json(summary) if as_json else _print_group(summary)


@group.command("set", cls=BucketPermissionsCommand)
@_name_argument
@click.option(
    "--add-user", "added", type=TEXT, multiple=True, metavar="USER", help="Add this user to the group. Repeatable."
)
@click.option(
    "--remove-user",
    "removed",
    type=TEXT,
    multiple=True,
    metavar="USER",
    help="Remove this user from the group. Repeatable.",
)
@click.option(
    "--enabled/--disabled",
    default=None,
    help="Enable or disable the group. All requests by the users of a disabled group are denied.",
)
@permission_options
@uses_object_port
def change(
    name: str,
    added: tuple[str, ...],
    removed: tuple[str, ...],
    enabled: bool | None,
    cluster: SelectedCluster,
    as_json: bool,
    **permission_options: Any,
) -> None:
    """Change the users of group NAME, or replace its permissions.

    Policies that were attached with `trilith policy attach` stay in force.
    """
    document = _build_group_policy(cluster, **permission_options)
    if not (document or added or removed) and enabled is None:
        raise click.UsageError(
            "nothing to change; give --add-user, --remove-user, --disabled, or --bucket and --permissions"
        )
    with IamClient(*cluster) as iam:
        iam.call("GetGroup", GroupName=name)  # checks that the group exists before any user's account is changed
        if enabled is False:
            iam.call("PutGroupPolicy", GroupName=name, PolicyName=DISABLED_GROUP, PolicyDocument=DISABLING_POLICY)
        summary = _update_group(iam, name, document, added, removed)
        if enabled and DISABLED_GROUP in _inline_policy_names(iam, name):
            iam.call("DeleteGroupPolicy", GroupName=name, PolicyName=DISABLED_GROUP)
            summary = _fetch_group_summary(iam, name)
    print_json(summary) if as_json else _print_group(summary)


@group.command()
@_name_argument
@uses_object_port
def remove(name: str, cluster: SelectedCluster, as_json: bool) -> None:
    """Remove the group NAME. Its users are kept, but lose the group's permissions."""
    with IamClient(*cluster) as iam:
        _delete_group(iam, name)
    print_json({"name": name, "removed": True}) if as_json else click.echo(f"removed {escape_for_terminal(name)}")


def _build_group_policy(
    cluster: SelectedCluster, buckets: tuple[str, ...], permissions: tuple[list[str], ...], *, is_partial: bool
) -> str:
    """Build the policy document that grants these permissions, or return the empty string if none are given.

    Raises Refused (NoSuchBucket) if a bucket does not exist.
    """
    if not (body := permission_request_fields(buckets, permissions, is_partial=is_partial)):
        return ""
    body.pop("partial_name", None)
    granted = merge_grants(*msgspec.convert(body.get("grants", [body]), list[Grant]))
    with cluster.client() as client:
        for bucket in granted.buckets:
            client.call("GET", bucket_path(bucket)).body()
    return build_permissions_policy(granted)


def _update_group(
    iam: IamClient, name: str, document: str, added: Sequence[str], removed: Sequence[str]
) -> dict[str, Any]:
    # Remove users before changing the policy, so that removed users never get the group's new permissions.
    for user in removed:
        iam.call("RemoveUserFromGroup", GroupName=name, UserName=user)
    if document:
        iam.call("PutGroupPolicy", GroupName=name, PolicyName=POLICY_NAME, PolicyDocument=document)
    for user in added:
        iam.ensure_user_in_account(user)
        iam.call("AddUserToGroup", GroupName=name, UserName=user)
    return _fetch_group_summary(iam, name)


def _delete_group(iam: IamClient, name: str) -> None:
    for user in iam.list_result_values("GetGroup", "Users", "UserName", GroupName=name):
        iam.call("RemoveUserFromGroup", GroupName=name, UserName=user)
    for arn in iam.list_result_values("ListAttachedGroupPolicies", "AttachedPolicies", "PolicyArn", GroupName=name):
        iam.call("DetachGroupPolicy", GroupName=name, PolicyArn=arn)
    for inline in _inline_policy_names(iam, name):
        iam.call("DeleteGroupPolicy", GroupName=name, PolicyName=inline)
    iam.call("DeleteGroup", GroupName=name)


def _inline_policy_names(iam: IamClient, name: str) -> list[str]:
    return [each.text for each in iam.iter_result_items("ListGroupPolicies", "PolicyNames", GroupName=name)]


def _fetch_group_summary(iam: IamClient, name: str) -> dict[str, Any]:
    permissions = []
    for inline in _inline_policy_names(iam, name):
        document = iam.call("GetGroupPolicy", GroupName=name, PolicyName=inline).value("PolicyDocument")
        permissions.append(str(parse_permissions_policy(unquote(document or "")) or f"policy {inline}"))
    attached = iam.list_result_values("ListAttachedGroupPolicies", "AttachedPolicies", "PolicyName", GroupName=name)
    permissions += (f"policy {policy}" for policy in attached)
    users = sorted(iam.list_result_values("GetGroup", "Users", "UserName", GroupName=name))
    return {"name": name, "rights": permissions, "users": users}


def _print_group(summary: dict[str, Any]) -> None:
    click.echo(escape_for_terminal(f"{summary['name']}  {'; '.join(summary['rights']) or 'no permissions'}"))
    click.echo(escape_for_terminal(f"  {', '.join(summary['users']) or 'no users'}"))
