"""`trilith import iam`: creates the users of a MinIO cluster here, with the same access keys and secrets."""

import os
from datetime import UTC, datetime
from pathlib import Path

import click

from api.cli.importing.printing import format_identity_counts
from api.cli.importing.s3_command import copy_deleted_option
from api.cli.options import dir_option, json_option
from api.cli.output import print_json
from api.client.endpoint import find_connection_settings
from api.client.ports import find_operator_port_settings
from api.client.progress import escape_for_terminal
from api.migration.minio.users.creation import UserImporter
from api.migration.minio.users.export import IamExport, read_iam_export
from api.migration.minio.users.in_force import is_ldap_enabled_in_variables
from api.migration.minio.users.plan import UserPlan
from api.migration.minio.users.removals import track_removals
from api.operator.minio.config.variables import MinioVariables
from cluster.exit_codes import CommandExit


@click.command("iam")
@click.argument("file")
@copy_deleted_option
@json_option
@click.option("--operator-endpoint", help="URL of the operator port, if a proxy serves it at a different URL.")
@click.option(
    "--endpoint", help="URL of the object port. Credentials are read from AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY."
)
@dir_option("a local cluster")
def iam(
    file: str,
    copies_deleted: bool,
    as_json: bool,
    operator_endpoint: str | None,
    endpoint: str | None,
    directory: str | None,
) -> None:
    """Create the users, groups and policies in FILE, an export from `mc admin cluster iam export`.

    The command needs the root key and the operator port. Access keys and secret keys stay the same.

    The file does not identify MinIO's root user, so set MINIO_ROOT_USER to import that user's additional keys. The file
    also does not show whether MinIO uses LDAP, in which case MinIO rejects its built-in users. Set
    MINIO_IDENTITY_LDAP_ENABLE to on or off.
    """
    if endpoint is None and operator_endpoint is not None:
        raise click.UsageError("--operator-endpoint needs --endpoint")
    export = read_iam_export(Path(file))
    plan = UserPlan(
        export,
        _find_minio_root_user(export),
        datetime.now(UTC),
        uses_ldap=is_ldap_enabled_in_variables(MinioVariables(os.environ)),
    )
    access = find_connection_settings(directory, endpoint)
    operator = find_operator_port_settings(directory, operator_endpoint or endpoint)
    with track_removals(access, copies_deleted=copies_deleted) as removals:
        result = UserImporter(plan, access, operator, removals)
        result.run()
    left_out = plan.notes | plan.losses
    if as_json:
        print_json({"created": result.created, "existing": result.existing, "left_out": left_out})
    else:
        click.echo(f"created: {format_identity_counts(result.created)}")
        if result.existing:
            click.echo(f"unchanged, because they already exist: {escape_for_terminal(', '.join(result.existing))}")
        for name, reason in left_out.items():
            click.echo(
                f"{'left out' if name in plan.losses else 'note'}: {escape_for_terminal(name)}: "
                f"{escape_for_terminal(reason)}"
            )
    if plan.losses:
        raise SystemExit(CommandExit.INCOMPLETE)


def _find_minio_root_user(export: IamExport) -> str:
    """Return the name of MinIO's root user, or the empty string if it is unknown.

    Without MINIO_ROOT_USER, SOURCE_ACCESS_KEY_ID (the key for `import s3`) is assumed to be root if it owns keys in the
    export but is not listed as a user.
    """
    source = os.environ.get("SOURCE_ACCESS_KEY_ID", "")
    is_root = source not in export.users and any(key.parent == source for key in export.keys.values())
    return MinioVariables(os.environ).get_secret("ROOT_USER") or (source if is_root else "")
