"""The `trilith policy` commands for named policies, which are attached to users and groups. IAM calls them managed
policies."""

from urllib.parse import unquote

import click

from api.cli.options import TEXT, SelectedCluster, read_json_or_xml_file, uses_object_port
from api.cli.output import print_json
from api.cli.shell.names import complete_file
from api.cli.users.iam import IamClient
from api.client.progress import escape_for_terminal
from api.protocols.iam.entities.aws_policies import overrides_built_in_policy
from api.protocols.s3.protocol import xml
from cluster.errors import Refused
from cluster.text import plural
from metaraft.protocol.iam.model import POLICY_VERSIONS_MAX

_BUILT_IN_ARN_PREFIX = "arn:aws:iam::aws:"


@click.command()
@uses_object_port
def show_all(cluster: SelectedCluster, as_json: bool) -> None:
    """List the named policies, and the users, groups and roles that they are attached to."""
    with IamClient(*cluster) as iam:
        found = [(each, _identities_with_policy(iam, each)) for each in _list_policies(iam)]
    if as_json:
        print_json(
            {
                "policies": [
                    {"name": _policy_name(each), "arn": _policy_arn(each), "attached": held} for each, held in found
                ]
            }
        )
        return
    width = max(len(_policy_name(each)) for each, _ in found)
    for each, holders in found:
        notes = ["built in"] * _policy_arn(each).startswith(_BUILT_IN_ARN_PREFIX) + [
            f"attached to {', '.join(holders)}"
        ] * bool(holders)
        click.echo(escape_for_terminal(f"{_policy_name(each):<{width}}  {'; '.join(notes)}".rstrip()))


@click.command()
@click.argument("name", type=TEXT)
@click.argument("file", shell_complete=complete_file)
@click.option(
    "--force", is_flag=True, help="Replace the policy NAME if it exists. This affects everyone that it is attached to."
)
@uses_object_port
def add(name: str, file: str, force: bool, cluster: SelectedCluster, as_json: bool) -> None:
    """Store FILE as the named policy NAME.

    FILE (or standard input, -) is an IAM policy in JSON. Use `trilith policy attach` to attach the policy to users and
    groups.
    """
    document = read_json_or_xml_file(file, "policy").decode()
    with IamClient(*cluster) as iam:
        try:
            iam.call("CreatePolicy", PolicyName=name, PolicyDocument=document)
        except Refused as error:
            if error.code != "EntityAlreadyExists":
                raise
            if not force:
                raise Refused(error.code, f"there is a policy {name!r} already; --force replaces it") from None
            arn = _policy_arn(_find_policy(iam, name, to_change=True))
            _delete_old_policy_versions(iam, arn, keep=POLICY_VERSIONS_MAX - 2)
            iam.call("CreatePolicyVersion", PolicyArn=arn, PolicyDocument=document, SetAsDefault="true")
    print_json({"name": name, "set": True}) if as_json else click.echo(f"stored the policy {escape_for_terminal(name)}")


def _build_attach_or_detach_command(verb: str, text: str) -> click.Command:
    @click.command(help=text)
    @click.argument("name", type=TEXT)
    @click.option("--user", "users", type=TEXT, multiple=True, help="Name of a user. Repeatable.")
    @click.option("--group", "groups", type=TEXT, multiple=True, help="Name of a group. Repeatable.")
    @uses_object_port
    def run(
        name: str, users: tuple[str, ...], groups: tuple[str, ...], cluster: SelectedCluster, as_json: bool
    ) -> None:
        if not users and not groups:
            raise click.UsageError("give --user or --group")
        with IamClient(*cluster) as iam:
            arn = _policy_arn(_find_policy(iam, name))
            for kind, holder in [*(("Group", each) for each in groups), *(("User", each) for each in users)]:
                if (verb, kind) == ("Attach", "User"):
                    iam.ensure_user_in_account(holder)
                iam.call(f"{verb}{kind}Policy", PolicyArn=arn, **{f"{kind}Name": holder})
                if not as_json:
                    has = "has" if verb == "Attach" else "no longer has"
                    click.echo(escape_for_terminal(f"the {kind.lower()} {holder} {has} the policy {name}"))
        if as_json:
            print_json({"name": name, "arn": arn, "users": users, "groups": groups, "attached": verb == "Attach"})

    return run


attach = _build_attach_or_detach_command(
    "Attach",
    """Attach the policy NAME to users or groups.

    \b
    trilith policy attach AmazonS3ReadOnlyAccess --user ann

    NAME is the name or ARN of a built-in policy, or of a policy stored with `trilith policy add`.
    `trilith policy list` shows both kinds.
    """,
)
detach = _build_attach_or_detach_command("Detach", "Detach the policy NAME from users or groups.")


def fetch_policy_document(iam: IamClient, name: str) -> str:
    """Return the document of the policy's default version. Raises Refused (NoSuchPolicy) if there is no such policy."""
    policy = _find_policy(iam, name)
    found = iam.call(
        "GetPolicyVersion", PolicyArn=_policy_arn(policy), VersionId=policy.value("DefaultVersionId") or ""
    )
    return unquote(xml.required_child(found, "PolicyVersion").value("Document") or "")


def remove_policy(iam: IamClient, name: str) -> None:
    """Delete a named policy with all its versions.

    Raises Refused, and changes nothing, if the policy does not exist (NoSuchPolicy) or is still attached
    (DeleteConflict).
    """
    policy = _find_policy(iam, name, to_change=True)
    if holders := _identities_with_policy(iam, policy):
        message = (
            f"the policy {name!r} is still attached to {plural(len(holders), 'identity', 'identities')}: "
            f"{', '.join(holders)}"
        )
        raise Refused("DeleteConflict", f"{message}; detach it first with `trilith policy detach`")
    _delete_old_policy_versions(iam, _policy_arn(policy), keep=0)
    iam.call("DeletePolicy", PolicyArn=_policy_arn(policy))


def _list_policies(iam: IamClient) -> list[xml.Node]:
    """Return the account's own policies, followed by the built-in policies."""
    return sorted(
        iam.iter_result_items("ListPolicies", "Policies"),
        key=lambda each: _policy_arn(each).startswith(_BUILT_IN_ARN_PREFIX),
    )


def _find_policy(iam: IamClient, name: str, *, to_change: bool = False) -> xml.Node:
    """Find the policy with this name or ARN. As in IAM, names are case-insensitive.

    A user who may create policies could reuse the name of a built-in policy, to get that policy attached instead. So an
    ambiguous name is refused. With `to_change` the account's policy is chosen, because built-in policies cannot be
    changed. The IAM API itself protects the names of MinIO's policies.
    """
    found = [
        each for each in _list_policies(iam) if name.lower() in (_policy_name(each).lower(), _policy_arn(each).lower())
    ]
    if len(found) > 1 and not to_change and not overrides_built_in_policy(name):
        message = f"several policies have the name {name!r}; write one of {', '.join(map(_policy_arn, found))}"
        raise Refused("InvalidArgument", message)
    if found:
        return found[0]
    advice = "`trilith policy list` shows the policies, and `trilith policy add NAME FILE` creates one"
    raise Refused("NoSuchPolicy", f"there is no policy {name!r}; {advice}", detail={"status": "404"})


def _identities_with_policy(iam: IamClient, policy: xml.Node) -> list[str]:
    if policy.value("AttachmentCount") == policy.value("PermissionsBoundaryUsageCount") == "0":
        return []
    return [
        f"{kind.lower()} {name}"
        for kind in ("User", "Group", "Role")
        for name in iam.list_result_values(
            "ListEntitiesForPolicy", f"Policy{kind}s", f"{kind}Name", PolicyArn=_policy_arn(policy)
        )
    ]


def _delete_old_policy_versions(iam: IamClient, arn: str, *, keep: int) -> None:
    """Delete the non-default versions of a policy, except the newest `keep`."""
    versions = iam.iter_result_items("ListPolicyVersions", "Versions", PolicyArn=arn)
    old = [each.value("VersionId") or "" for each in versions if each.value("IsDefaultVersion") != "true"]
    for version in sorted(old, key=lambda version: -int(version.removeprefix("v")))[keep:]:
        iam.call("DeletePolicyVersion", PolicyArn=arn, VersionId=version)


def _policy_name(policy: xml.Node) -> str:
    return policy.value("PolicyName") or ""


def _policy_arn(policy: xml.Node) -> str:
    return policy.value("Arn") or ""
