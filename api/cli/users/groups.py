"""`trilith group`: manages groups. Every user in a group has the group's permissions and policies."""

from collections.abc import Sequence
from typing import Any
from urllib.parse import unquote

import click
import msgspec

from api.cli.grammar import Verbs
from api.cli.options import TEXT, NamedCluster, uses_object_port
from api.cli.output import print_json
from api.cli.users.iam import Iam
from api.cli.users.keys import PairsRights, rights_body, takes_rights
from api.client.paths import bucket_path
from api.client.progress import shown
from api.core.access.permissions import (
    DISABLED_GROUP,
    DISABLING_POLICY,
    POLICY_NAME,
    Grant,
    policy_of,
    rights_in,
    rights_of,
)

_name = click.argument("name", type=TEXT)


@click.group(cls=Verbs)
def group() -> None:
    """Manage groups of users that share permissions.

    \b
    trilith group add editors ann ben --bucket photos --permissions read,write,list
    trilith group set editors --add-user carl
    """


@group.command("list")
@uses_object_port
def show(cluster: NamedCluster, as_json: bool) -> None:
    """List the groups with their permissions and users."""
    with Iam(*cluster) as iam:
        found = [_facts(iam, name) for name in iam.values("ListGroups", "Groups", "GroupName")]
    if as_json:
        print_json({"groups": found})
        return
    for each in found:
        _print(each)


@group.command(cls=PairsRights)
@_name
@click.argument("users", metavar="[USER]...", type=TEXT, nargs=-1)
@takes_rights
@uses_object_port
def add(name: str, users: tuple[str, ...], cluster: NamedCluster, as_json: bool, **rights: Any) -> None:
    """Create the group NAME, with these users and permissions."""
    document = _document(cluster, **rights)
    with Iam(*cluster) as iam:
        iam.call("CreateGroup", GroupName=name)
        try:
            facts = _change(iam, name, document, users, ())
        except Exception:
            _remove(iam, name)  # removes the half-created group, so that the corrected command can be run again
            raise
    print_json(facts) if as_json else _print(facts)


@group.command("set", cls=PairsRights)
@_name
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
@takes_rights
@uses_object_port
def change(
    name: str,
    added: tuple[str, ...],
    removed: tuple[str, ...],
    enabled: bool | None,
    cluster: NamedCluster,
    as_json: bool,
    **rights: Any,
) -> None:
    """Change the users of group NAME, or replace its permissions.

    Policies that were attached with `trilith policy attach` stay in force.
    """
    document = _document(cluster, **rights)
    if not (document or added or removed) and enabled is None:
        raise click.UsageError(
            "nothing to change; give --add-user, --remove-user, --disabled, or --bucket and --permissions"
        )
    with Iam(*cluster) as iam:
        iam.call("GetGroup", GroupName=name)  # checks that the group exists before any user's account is changed
        if enabled is False:
            iam.call("PutGroupPolicy", GroupName=name, PolicyName=DISABLED_GROUP, PolicyDocument=DISABLING_POLICY)
        facts = _change(iam, name, document, added, removed)
        if enabled and DISABLED_GROUP in _inline(iam, name):
            iam.call("DeleteGroupPolicy", GroupName=name, PolicyName=DISABLED_GROUP)
            facts = _facts(iam, name)
    print_json(facts) if as_json else _print(facts)


@group.command()
@_name
@uses_object_port
def remove(name: str, cluster: NamedCluster, as_json: bool) -> None:
    """Remove the group NAME. Its users are kept, but lose the group's permissions."""
    with Iam(*cluster) as iam:
        _remove(iam, name)
    print_json({"name": name, "removed": True}) if as_json else click.echo(f"removed {shown(name)}")


def _document(cluster: NamedCluster, buckets: tuple[str, ...], rights: tuple[list[str], ...]) -> str:
    """Build the policy document that grants these permissions, or return the empty string if none are given.

    Raises Refused (NoSuchBucket) if a bucket does not exist.
    """
    if not (body := rights_body(buckets, rights)):
        return ""
    granted = rights_of(*msgspec.convert(body.get("grants", [body]), list[Grant]))
    with cluster.client() as client:
        for bucket in granted.buckets:
            client.call("GET", bucket_path(bucket)).body()
    return policy_of(granted)


def _change(iam: Iam, name: str, document: str, added: Sequence[str], removed: Sequence[str]) -> dict[str, Any]:
    for user in removed:  # removals come first, so that these users never get the new permissions
        iam.call("RemoveUserFromGroup", GroupName=name, UserName=user)
    if document:
        iam.call("PutGroupPolicy", GroupName=name, PolicyName=POLICY_NAME, PolicyDocument=document)
    for user in added:
        iam.admit(user)
        iam.call("AddUserToGroup", GroupName=name, UserName=user)
    return _facts(iam, name)


def _remove(iam: Iam, name: str) -> None:
    for user in iam.values("GetGroup", "Users", "UserName", GroupName=name):
        iam.call("RemoveUserFromGroup", GroupName=name, UserName=user)
    for arn in iam.values("ListAttachedGroupPolicies", "AttachedPolicies", "PolicyArn", GroupName=name):
        iam.call("DetachGroupPolicy", GroupName=name, PolicyArn=arn)
    for inline in _inline(iam, name):
        iam.call("DeleteGroupPolicy", GroupName=name, PolicyName=inline)
    iam.call("DeleteGroup", GroupName=name)


def _inline(iam: Iam, name: str) -> list[str]:
    return [each.text for each in iam.listed("ListGroupPolicies", "PolicyNames", GroupName=name)]


def _facts(iam: Iam, name: str) -> dict[str, Any]:
    rights = []
    for inline in _inline(iam, name):
        document = iam.call("GetGroupPolicy", GroupName=name, PolicyName=inline).value("PolicyDocument")
        rights.append(str(rights_in(unquote(document or "")) or f"policy {inline}"))
    attached = iam.values("ListAttachedGroupPolicies", "AttachedPolicies", "PolicyName", GroupName=name)
    rights += (f"policy {policy}" for policy in attached)
    users = sorted(iam.values("GetGroup", "Users", "UserName", GroupName=name))
    return {"name": name, "rights": rights, "users": users}


def _print(facts: dict[str, Any]) -> None:
    click.echo(shown(f"{facts['name']}  {'; '.join(facts['rights']) or 'no permissions'}"))
    click.echo(shown(f"  {', '.join(facts['users']) or 'no users'}"))
