"""`trilith import s3`: copies buckets of another S3 store into this cluster."""

import contextlib
import os

import click

from api.cli.importing.printing import print_report_and_set_exit_code, run_import_and_print_result, with_progress_output
from api.cli.options import BUCKET, allow_public_option, cluster_connection_options, plan_option
from api.cli.output import print_message
from api.client.endpoint import find_connection_settings
from api.client.s3 import S3Client
from api.migration.importing.confirmations import COPY_DELETED_OPTION
from api.migration.importing.follow import follow_source
from api.migration.importing.report import Report
from api.migration.importing.run import JOBS_DEFAULT, JOBS_MAX, Options, open_import
from api.migration.importing.source import BucketEndpoint, SourceClient, SourceStore
from cluster.errors import Refused
from cluster.input_files import read_text
from trilith._client.ports import is_same_cluster
from trilith._client.settings import ConnectionSettings, require_endpoint
from trilith._protocol.presigning import DEFAULT_REGION

_KEYS_BYTES_MAX = 32 * 1024

jobs_option = click.option(
    "--jobs",
    type=click.IntRange(1, JOBS_MAX),
    default=JOBS_DEFAULT,
    help=f"Number of objects to transfer concurrently (default {JOBS_DEFAULT}).",
)
copy_deleted_option = click.option(
    COPY_DELETED_OPTION,
    "copies_deleted",
    is_flag=True,
    help="Also copy what an earlier import has copied, and what was deleted in this cluster since.",
)


@click.command("s3")
@click.argument("url")
@click.argument("buckets", nargs=-1, type=BUCKET)
@plan_option
@click.option(
    "--follow", is_flag=True, help="Keep applying the source's new objects, changes and deletions, until Ctrl-C."
)
@click.option(
    "--tags", is_flag=True, help="Also compare and update the tags and locks of objects that were already copied."
)
@click.option(
    "--opaque-etags",
    is_flag=True,
    help=(
        "Use this if the source's ETags are not MD5 hashes (minio --no-compat). "
        "Copies are then verified by reading the source twice."
    ),
)
@allow_public_option
@copy_deleted_option
@jobs_option
@click.option(
    "--keys-file",
    help=(
        "File with the source's access key, secret key and optional session token, one per line. "
        "Replaces SOURCE_ACCESS_KEY_ID, SOURCE_SECRET_ACCESS_KEY and SOURCE_SESSION_TOKEN."
    ),
)
@cluster_connection_options
def s3(
    url: str,
    buckets: tuple[str, ...],
    plan: bool,
    follow: bool,
    tags: bool,
    opaque_etags: bool,
    allow_public: bool,
    copies_deleted: bool,
    jobs: int,
    keys_file: str | None,
    directory: str | None,
    endpoint: str | None,
    as_json: bool,
) -> None:
    """Copy BUCKETS (default: all) from the S3 store at URL into this cluster, with all versions.

    To resume, run the same command again. Objects that are already identical are skipped. The import records its copies
    in ~/.local/state/trilith/imports. In a container with a read-only home, set XDG_STATE_HOME.

    The listing of one bucket at a time is kept in TMPDIR, and takes about 200 bytes per object, plus twice the length
    of its key. If temporary credentials expire, the import stops; run it again with new ones.

    To copy the current objects of named BUCKETS, a key that may list and read is enough. --follow reads MinIO's events
    if the key is its root key, or has s3:ListenNotification, admin:ServerTrace, admin:ServerInfo and admin:InspectData.
    Otherwise each pass lists both stores. SOURCE_REGION (default us-east-1), SOURCE_CA_BUNDLE and the usual proxy
    variables configure the connection to the source. The import connects to this cluster directly.

    Versions keep their ids and dates, and cause no events, if your key here is the root key or has
    trilith:ImportVersions. Links with a version id then keep working. Each copy is verified against its ETag. If that
    is impossible, as with SSE-KMS, the object is read twice, which detects only corruption in transit.

    Exit code 8: an object, a setting, a lock, an ACL or an encryption was not copied, or the source's listing may be
    incomplete. Settings that the key may not read are only listed. With --plan, 8 means that the data does not fit.
    """
    origin = other_store_connection_settings(url, keys_file)
    access = find_connection_settings(directory, endpoint)
    region = os.environ.get("SOURCE_REGION") or DEFAULT_REGION
    bucket_endpoints: dict[str, BucketEndpoint] = {}
    source = SourceStore(origin.endpoint, lambda: SourceClient(origin, region, bucket_endpoints))
    with SourceClient(origin, region) as reader, S3Client(access) as writer:
        if origin.endpoint == access.endpoint or is_same_cluster(reader, writer):
            raise Refused("SameStore", f"{url} is this cluster itself")
    options = Options(
        jobs=jobs,
        follows=follow,
        tags=tags,
        opaque_etags=opaque_etags,
        allow_public=allow_public,
        copies_deleted=copies_deleted,
    )
    if plan or not follow:
        run_import_and_print_result(source, access, buckets, options, plan=plan, as_json=as_json)
        return
    report = Report()
    with with_progress_output(options) as printing, open_import(source, access, buckets, printing, report) as passes:
        with contextlib.suppress(KeyboardInterrupt):
            follow_source(passes, source, buckets, print_message)
        if not passes.completed_passes:
            report.add_failed_item(origin.endpoint, "the import was stopped before the end of its first pass")
    print_report_and_set_exit_code(report, as_json=as_json)


def other_store_connection_settings(
    url: str, keys_file: str | None, variable_prefix: str = "SOURCE"
) -> ConnectionSettings:
    """Return the endpoint and credentials of another store. The credentials come from `keys_file`, or from the
    environment variables with the prefix `variable_prefix`.

    Raises Refused if the URL is invalid (BadEndpoint) or the credentials are missing or malformed (NoKeys).
    """
    endpoint = require_endpoint(url)
    if keys_file is None:
        names = (f"{variable_prefix}_ACCESS_KEY_ID", f"{variable_prefix}_SECRET_ACCESS_KEY")
        values = [os.environ.get(name, "") for name in names]
        values += os.environ.get(f"{variable_prefix}_SESSION_TOKEN", "").split()
        where = " and ".join(names)
    else:
        values = read_text(keys_file, _KEYS_BYTES_MAX).split()
        where = f"the first two lines of {keys_file}"
    if len(values) not in (2, 3) or not all(value.isascii() and value.isprintable() and value for value in values):
        raise Refused("NoKeys", f"the access key and the secret key of {endpoint} must be in {where}")
    ca_file = os.environ.get(f"{variable_prefix}_CA_BUNDLE") or None
    return ConnectionSettings(endpoint, values[0], values[1], ca_file, session_token="".join(values[2:]))
