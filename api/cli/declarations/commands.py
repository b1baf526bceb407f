"""`trilith apply` and `trilith export`."""

from collections.abc import Awaitable, Callable
from functools import partial
from pathlib import Path

import click

from api.cli.grammar import CommandGroup
from api.cli.options import SelectedCluster, load_cluster_config, plan_option, uses_operator_port
from api.cli.output import print_json, print_message
from api.cli.shell.names import complete_file
from api.client.ports import find_operator_port_settings
from api.client.progress import escape_for_terminal
from api.operator.declarations.file.applying import apply_declaration_file, long_timeout_client
from api.operator.declarations.file.writing import format_toml, write_secret_files
from api.operator.declarations.schema import ExportResult
from trilith._client.http import decode
lazy from api.host.session import run_with_cluster
lazy from api.operator.declarations.export import export_cluster_declaration as read
lazy from api.operator.declarations.site import TargetCluster
lazy from cluster.identity import read_cluster_keys, read_credentials
lazy from cluster.sealing import Sealer


@click.command()
@click.argument("file", shell_complete=complete_file)
@plan_option
@uses_operator_port
def apply(file: str, plan: bool, cluster: SelectedCluster, as_json: bool) -> None:
    """Set up buckets, users, keys and targets from a TOML file.

    The entire file is validated before anything is changed. Anything that the file does not mention stays unchanged, so
    the command never deletes a bucket, user or object, and is safe to repeat. It needs the root key.

    \b
    [bucket.photos]
    versioning = true
    [user.app]
    rights = { photos = ["read", "write", "list"] }
    [key.app-key]
    user = "app"
    secret = { env = "APP_SECRET" }

    A value replaces the entire setting. To remove a setting, set it to false, [], {} or "", and a limit or a duration
    to "none". The command refuses to shorten a history or to keep fewer snapshots if that would lose data, and refuses
    access = "private" if a policy or an ACL would keep the bucket public. Only `trilith lock clear` removes a default
    retention.

    A secret, a policy, a certificate, and a target's URL and login are a string, { env = "NAME" }, { file = "PATH" }
    relative to FILE, or { stored = true } to keep the cluster's value. In a policy, ${account} is the root key's
    account. A prefix is a folder and ends with a slash, unless its table has partial_name = true. Keys marked with *
    cannot be changed later.

    \b
    [bucket.NAME], or [bucket."www.example.com"]
      copies = 2, or coded = "4+2" or "auto"
      versioning = true, false or "suspended"
      lock = true, or { mode = "governance", days = 30 }, or with years
      history = "7d", snapshots = [{ every = "1d", keep = 7 }]
      quota = "500GiB", quota_objects, limit_requests, limit_bytes (per second)
      encrypt = true or a key's name, encrypt_existing, bucket_key,
        block_customer_keys
      compress, compress_encrypted, compress_existing
      access = "private", "public-read" or "authenticated-read", or policy
      block_public = ["new-acls", "acls", "new-policies", "policies"]
      ownership = "BucketOwnerEnforced", "BucketOwnerPreferred" or "ObjectWriter"
      acl = { ann = ["READ"] }, also for "*", "*users", "*root" and "*logs"
      website = true, or { index, error, rules, redirect_all }
      cache_control, edge_responses, feed, requester_pays, archive_small, tags,
        owner*, region*

    \b
    [[bucket.NAME.LIST]], where each rule can have an id
      cors: origins, methods, headers, exposed, max_age_s
      lifecycle: enabled, prefix, tags, larger_than, smaller_than, expire_days,
        expire_date, expire_markers, noncurrent_days, keep_versions,
        abort_uploads_days, and move or move_noncurrent, such as
        [{ to = "GLACIER", days = 90 }]; move also takes a date
      notification: target, events, prefix, suffix
      replication: target, enabled, prefix, tags, storage_class, kms_key, and
        existing, deletes and kms (default true); a later rule has priority
      inventory: to = "BUCKET/PREFIX", enabled, schedule = "weekly", prefix,
        versions, fields, encrypt

    \b
    [user.NAME]: `rights`, policies (names), inline (name = document), groups,
      boundary, tags, the quota and limit keys of a bucket, account*, id*,
      display_name*, email*, path*; account = NAME gives it its own account
    [key.ACCESS_KEY]: user*, secret, active, expires, description, and `rights`
      or policy to restrict the key
    [group.NAME]: `rights`, policies, inline, path*
    [role.NAME]: as a group, and trust, boundary, session, description, tags
    [policy.NAME]: document, tags, description*, path*
    [target.NAME]: url, format, login, password, signing_secret, ca, certificate,
      allow, block_writes, region, bandwidth, addressing, session_token,
      allow_loss

    Most keys mean the same as the options of `trilith bucket set`, `lifecycle set` and `target add`. bucket_key is S3's
    Bucket Key, block_customer_keys refuses SSE-C, and archive_small lets lifecycle rules move small objects to
    archives. In an ACL, "*" is everybody. coded = "auto" keeps an existing coding. A CORS rule needs origins and
    methods, and an inventory an id.

    A user belongs to the root key's account by default, and has only the permissions that you grant. A group, role or
    policy of another account is named "ACCOUNT/NAME". A target gets no test event, and a signing secret that the
    cluster generates is not printed.

    `trilith up --apply` and `server --apply` apply the file before they are ready, and exit if it is refused. With
    `autojoin`, each host applies it once all hosts have joined, and retries every 30 seconds. Programs can send the
    same tables as JSON to POST /declaration on the operator port, with literal secrets.
    """
    apply_declaration_file(file, lambda: find_operator_port_settings(*cluster), plan=plan, as_json=as_json)


@click.group(cls=CommandGroup, sources={"s3": ".exporting.s3_command:s3"}, invoke_without_command=True)
@click.option(
    "--secrets",
    "folder",
    type=click.Path(file_okay=False, path_type=Path),
    metavar="FOLDER",
    help="Write the secrets to files in this folder. Works only on a host of the cluster.",
)
@uses_operator_port
def export(folder: Path | None, cluster: SelectedCluster, as_json: bool) -> None:
    """Print the buckets, users, keys and targets as a file for `trilith apply`.

    The file contains no secrets, objects, storage classes, KMS keys, edges, instance profiles or settings of hosts. The
    command needs the root key.

    Another cluster that applies the file follows no later change, so remove a user at both. Its buckets get its own
    default number of copies. If this cluster replicates to it, first delete those rules and their targets from the
    file.

    \b
    trilith export > site.toml
    trilith export --secrets secrets > site.toml  for another cluster
    trilith export s3 https://other.example.com   copy the objects there
    """
    if (verb := click.get_current_context().invoked_subcommand) is not None:
        if folder or any(cluster) or as_json:
            raise click.UsageError(f"give the options after `{verb}`")
        return
    if folder is None:
        with long_timeout_client(find_operator_port_settings(*cluster)) as client:
            found = decode(client.call("GET", "/declaration"), ExportResult)
    elif cluster.endpoint is not None:
        raise click.UsageError(
            "secrets cannot be exported over the network; run --secrets in a shell on any host of the cluster"
        )
    else:
        found = read_with_local_cluster_access(cluster.directory, partial(read, with_secrets=True))
        found.declaration = write_secret_files(folder, found.declaration)
    print_json(found) if as_json else click.echo(format_toml(found.declaration), nl=False)
    for warning in found.warnings:
        print_message(f"note: {escape_for_terminal(warning)}")


def read_with_local_cluster_access[T](directory: str | None, read: Callable[[TargetCluster], Awaitable[T]]) -> T:
    """Call `read` with direct access to the metadata and the cluster key (the master encryption key). Works only on a
    host of the cluster, because no other machine has the cluster key."""
    config = load_cluster_config(directory)
    sealer = Sealer(*read_cluster_keys(config.path(config.identity.cluster_key)).all)
    root = read_credentials(config.path(config.identity.credentials)).account_id
    return run_with_cluster(config, lambda meta, _nodes: read(TargetCluster(meta, config, sealer, root)))
