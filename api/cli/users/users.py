"""`trilith user`: manages users and their permissions."""

import secrets
from typing import Any
from urllib.parse import quote

import click

from api.cli.grammar import CommandGroup
from api.cli.options import TEXT, SelectedCluster, uses_operator_port
from api.cli.output import print_json, print_message
from api.cli.quotas import (
    describe_quota,
    describe_rate_limits,
    quota_options,
    quota_request_fields,
    rate_limit_options,
    rate_limit_request_fields,
)
from api.cli.users.keys import (
    BucketPermissionsCommand,
    access_key_listing_columns,
    list_all_users,
    new_key_options,
    new_key_request_fields,
    permission_options,
    permission_request_fields,
    post_json,
    print_new_credentials,
)
from api.client.progress import escape_for_terminal
from api.core.access.external import is_external_iam_name
from trilith._client.http import decode
from trilith._protocol.schema import QuotaList, RateLimits


@click.group(cls=CommandGroup)
def user() -> None:
    """List, add and remove users, and give them permissions.

    \b
    trilith user add ann
    trilith user set ann --bucket photos --permissions read,list

    By default, commands use the root key of the cluster. To act as a user, export the user's key as AWS_ACCESS_KEY_ID
    and AWS_SECRET_ACCESS_KEY, and give --endpoint with the URL of the object port.
    """


@user.command(cls=BucketPermissionsCommand)
@click.argument("name", type=TEXT)
@new_key_options
@click.option(
    "--no-permissions",
    is_flag=True,
    help="The user may do nothing until you assign permissions, a policy or a group.",
)
@click.option(
    "--canonical-id",
    type=TEXT,
    help="The user's canonical id, which is recorded as the owner of buckets and objects (default: generated).",
)
@click.option("--display-name", type=TEXT, help="Name shown to other users (default: NAME).")
@click.option("--email", type=TEXT, help="Email address.")
@uses_operator_port
def add(
    name: str,
    no_permissions: bool,
    canonical_id: str | None,
    display_name: str | None,
    email: str | None,
    cluster: SelectedCluster,
    as_json: bool,
    **options: Any,
) -> None:
    """Create a user with an access key. A generated secret is shown only once.

    With --bucket and --permissions, the user gets exactly those permissions. Without them, the user gets a separate
    account, in which the user may create buckets and has full access to them. As long as the user owns no bucket,
    `trilith user set`, `trilith group` and `trilith policy attach` can replace that account with other permissions.
    """
    if no_permissions and (options["buckets"] or options["permissions"]):
        raise click.UsageError("--no-permissions cannot be combined with --bucket and --permissions")
    body = new_key_request_fields(**options) | ({"own_account": False} if no_permissions else {})
    body |= {"name": name, "id": secrets.token_hex(32) if canonical_id is None else canonical_id}
    body |= {key: value for key, value in (("display_name", display_name), ("email", email)) if value is not None}
    made = post_json(cluster.operator(), "/users", body)
    print_new_credentials(made, body, options["secret_key_file"], as_json=as_json)


@user.command("set", cls=BucketPermissionsCommand)
@click.argument("name", type=TEXT)
@permission_options
@quota_options
@rate_limit_options
@uses_operator_port
def change(
    name: str,
    buckets: tuple[str, ...],
    permissions: tuple[list[str], ...],
    is_partial: bool,
    quota: int | None,
    quota_objects: int | None,
    limit_requests: int | None,
    limit_bytes: int | None,
    cluster: SelectedCluster,
    as_json: bool,
) -> None:
    """Change the permissions, the quota or the rate limits of user NAME.

    --bucket and --permissions replace the user's permissions. The user's policies and groups stay in force, and a
    warning lists them. A quota covers all buckets of a user who has a separate account. Rate limits cover all requests
    of the user, also those with a role that the user has assumed.

    A user with a separate account who gets permissions moves into the account that owns the bucket. The user keeps the
    name and the keys, but gets a new ARN, so policies and ACLs that name the old account stop applying. The move is
    refused while the user owns a bucket, or while a Deny names that account.
    """
    body = permission_request_fields(buckets, permissions, is_partial=is_partial)
    limits = quota_request_fields(quota, quota_objects)
    rates = rate_limit_request_fields(limit_requests, limit_bytes)
    if bool(body) == bool(limits or rates):
        raise click.UsageError("give either --bucket and --permissions, or --quota, --quota-objects or a rate limit")
    path = f"/users/{quote(name, safe='')}"
    with cluster.operator() as client:
        if limits:
            body["quotas"] = decode(client.send_json("PUT", f"{path}/quota", limits), QuotaList).quotas
        if rates:
            body["limits"] = decode(client.send_json("PUT", f"{path}/limits", rates), RateLimits)
        if not (limits or rates):
            response = client.send_json("PUT", path, body)
            response.body()
            if warning := response.headers.get("x-warning"):
                body["warning"] = warning
                print_message(f"warning: {escape_for_terminal(warning)}")
    if as_json:
        print_json({"name": name, **body})
        return
    click.echo(f"changed {escape_for_terminal(name)}")
    for each in body.get("quotas", ()):
        click.echo(f"  {describe_quota(each)}")
    if rates:
        click.echo(f"  {describe_rate_limits(body['limits'])}")


@user.command("list")
@uses_operator_port
def ls(cluster: SelectedCluster, as_json: bool) -> None:
    """List users with their permissions, ARNs and access keys."""
    found = list_all_users(cluster.operator())
    if as_json:
        print_json({"users": list(found)})
        return
    for each in found:
        shown_name = "" if each.display_name == each.name else f" ({each.display_name})"
        permissions = "; ".join(each.rights or ()) or "no permissions"
        permissions = (
            f"external identity: {permissions}"
            if is_external_iam_name(each.name)
            else permissions
            if each.keys
            else "no key"
        )
        click.echo(escape_for_terminal(f"{each.name}{shown_name}  {permissions}  {each.arn}".rstrip()))
        if each.quota is not None:
            click.echo(f"  {describe_quota(each.quota)}")
        if each.limits:
            click.echo(f"  {describe_rate_limits(each.limits)}")
        for access_key in each.keys:
            click.echo(escape_for_terminal(f"  {'  '.join(access_key_listing_columns(access_key))}"))


@user.command("remove")
@click.argument("name", type=TEXT)
@uses_operator_port
def rm(name: str, cluster: SelectedCluster, as_json: bool) -> None:
    """Remove a user and the user's keys. The user's buckets are kept, and root manages them."""
    cluster.operator().call("DELETE", f"/users/{quote(name, safe='')}").body()
    print_json({"name": name, "removed": True}) if as_json else click.echo(f"removed {escape_for_terminal(name)}")
