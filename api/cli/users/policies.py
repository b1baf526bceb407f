"""`trilith policy`: manages bucket policies and named policies, and explains why a request is allowed or denied."""

from collections.abc import Callable
from typing import Any

import click

from api.cli.grammar import CommandGroup
from api.cli.options import (
    BUCKET,
    TEXT,
    SelectedCluster,
    read_json_or_xml_file,
    uses_object_port,
    uses_operator_port,
)
from api.cli.output import print_json
from api.cli.shell.names import complete_bucket, complete_file
from api.cli.users.iam import IamClient
from api.cli.users.named_policies import add, attach, detach, fetch_policy_document, remove_policy, show_all
from api.client.progress import escape_for_terminal
from api.operator.schema import Explanation, PolicyChecked
from cluster.text import printable_json
from trilith._client.http import decode
from trilith._client.paths import bucket_path


@click.group(cls=CommandGroup, commands={"list": show_all, "add": add, "attach": attach, "detach": detach})
def policy() -> None:
    """Attach and set policies, and explain who may do what.

    Named policies are attached to users and groups: see `list`, `add` and `attach`. Each bucket can also have one
    bucket policy: see `set`.
    """


def _bucket_or_policy_name_options[F: Callable[..., Any]](function: F) -> F:
    bucket = click.argument("bucket", type=BUCKET, required=False, shell_complete=complete_bucket)
    return bucket(
        click.option("--name", type=TEXT, help="Use this named policy instead of a bucket's policy.")(function)
    )


def _require_bucket_or_policy_name(bucket: str | None, name: str | None) -> None:
    if (bucket is None) == (name is None):
        raise click.UsageError("give either BUCKET, or --name and a named policy")


@policy.command("set")
@click.argument("bucket", type=BUCKET, shell_complete=complete_bucket)
@click.argument("file", shell_complete=complete_file)
@click.option(
    "--confirm-remove-self-bucket-access",
    "confirmed",
    is_flag=True,
    help="Set the policy even if it prevents you from changing it again.",
)
@uses_object_port
def set_policy(bucket: str, file: str, confirmed: bool, cluster: SelectedCluster, as_json: bool) -> None:
    """Set the policy of BUCKET from FILE (or standard input, -)."""
    document = read_json_or_xml_file(file, "policy")
    headers = {"x-amz-confirm-remove-self-bucket-access": "true"} if confirmed else {}
    cluster.client().send_json("PUT", _bucket_policy_api_path(bucket), document, headers=headers).body()
    print_json({"bucket": bucket, "set": True}) if as_json else click.echo(
        f"set the policy of {escape_for_terminal(bucket)}"
    )


@policy.command()
@_bucket_or_policy_name_options
@uses_object_port
def show(bucket: str | None, name: str | None, cluster: SelectedCluster, as_json: bool) -> None:
    """Print the policy of BUCKET, or a named policy."""
    _require_bucket_or_policy_name(bucket, name)
    if bucket is None:
        with IamClient(*cluster) as iam:
            document = fetch_policy_document(iam, name or "").encode()
    else:
        document = cluster.client().call("GET", _bucket_policy_api_path(bucket)).body()
    click.echo(printable_json(document if as_json else document.rstrip(b"\n")))


@policy.command("remove")
@_bucket_or_policy_name_options
@uses_object_port
def rm(bucket: str | None, name: str | None, cluster: SelectedCluster, as_json: bool) -> None:
    """Remove the policy of BUCKET, or a named policy."""
    _require_bucket_or_policy_name(bucket, name)
    if bucket is None:
        with IamClient(*cluster) as iam:
            remove_policy(iam, name or "")
        print_json({"name": name, "removed": True}) if as_json else click.echo(
            escape_for_terminal(f"removed the policy {name}")
        )
        return
    cluster.client().call("DELETE", _bucket_policy_api_path(bucket)).body()
    print_json({"bucket": bucket, "removed": True}) if as_json else click.echo(
        f"removed the policy of {escape_for_terminal(bucket)}"
    )


@policy.command()
@click.argument("file")
@click.option("--bucket", type=BUCKET, help="Check the file as the policy of this bucket (default: as a user policy).")
@click.option("--trust", is_flag=True, help="Check the file as the trust policy of a role.")
@uses_operator_port
def check(file: str, bucket: str | None, trust: bool, cluster: SelectedCluster, as_json: bool) -> None:
    """Validate the policy in FILE (or standard input, -), and report errors and parts that have no effect. Changes
    nothing.

    A warning, such as for a condition key that never has a value in Trilith, does not change the exit code.

    Conditions can always test bucket tags, without enabling ABAC. If your policies do, restrict s3:PutBucketTagging,
    s3:TagResource and s3:UntagResource.
    """
    if trust and bucket is not None:
        raise click.UsageError("--bucket and --trust select different kinds of policy; give only one of them")
    document = read_json_or_xml_file(file, "policy")
    with cluster.operator() as client:
        query = {"kind": "trust"} if trust else {} if bucket is None else {"bucket": bucket}
        found = decode(client.send_json("POST", "/access/check", document, query), PolicyChecked)
    print_json(found) if as_json else click.echo(f"valid, statements: {found.statements}")
    for warning in () if as_json else found.warnings:
        click.echo(f"warning: {escape_for_terminal(warning)}", err=True)


@policy.command()
@click.option("--action", type=TEXT, required=True, help="The action of the request, such as s3:GetObject.")
@click.option("--resource", type=TEXT, default="", metavar="BUCKET[/KEY]", help="The bucket or object of the request.")
@click.option(
    "--user",
    type=TEXT,
    help="The user who sends the request, or root. Without this option and --access-key, the request is anonymous.",
)
@click.option("--access-key", type=TEXT, help="The access key that signs the request.")
@click.option("--policy", "file", help="Evaluate the request as if this file were the bucket's policy.")
@click.option(
    "--context", type=TEXT, multiple=True, metavar="KEY=VALUE", help="A condition key, such as aws:SourceIp=10.0.0.1."
)
@uses_operator_port
def explain(
    action: str,
    resource: str,
    user: str | None,
    access_key: str | None,
    file: str | None,
    context: tuple[str, ...],
    cluster: SelectedCluster,
    as_json: bool,
) -> None:
    """Show whether a request would be allowed, and which statement, grant or rule decides that. Changes nothing.

    Conditions are evaluated as if the request came from this machine, unless you give --context. For the listing of a
    folder, add --context s3:prefix=FOLDER/.
    """
    named = {"action": action, "resource": resource, "user": user, "access_key": access_key}
    query = {name: value for name, value in named.items() if value is not None}
    for each in context:
        name, equals, value = each.partition("=")
        if not equals or ":" not in name:
            raise click.UsageError(f"--context {each!r} is not KEY=VALUE, such as aws:SourceIp=10.0.0.1")
        query[name] = value
    document = b"" if file is None else read_json_or_xml_file(file, "policy")
    found = decode(cluster.operator().send_json("POST", "/access/explain", document, query), Explanation)
    print_json(found) if as_json else click.echo(escape_for_terminal(found.reason))
    if found.note and not as_json:
        click.echo(f"note: {escape_for_terminal(found.note)}", err=True)


def _bucket_policy_api_path(bucket: str) -> str:
    return f"{bucket_path(bucket)}/policy"
