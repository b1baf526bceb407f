"""`trilith edge purge` and `trilith edge warm`: invalidate and prefill the caches of edges."""

import os
import time
from dataclasses import replace

import click

from api.cli.objects.caching import set_bucket_caching
from api.cli.options import BUCKET, TEXT, SelectedCluster, partial_name_option, uses_object_port
from api.cli.output import SkippedObjects, print_json, print_message
from api.cli.shell.names import complete_bucket, complete_object_name
from api.client import names
from api.client.endpoint import find_connection_settings
from api.client.progress import escape_for_terminal
from api.edge.public.warming import WARM_BYTES_MAX, WARM_HEADER
from cluster.errors import Unavailable
from cluster.text import human_bytes, plural
from trilith._client import listings
from trilith._client.http import HttpClient
from trilith._client.presigned import presigned_link
from trilith._client.settings import ConnectionSettings, require_endpoint

_LINK_LIFETIME_S = 900


@click.command()
@click.argument("bucket", type=BUCKET, shell_complete=complete_bucket)
@uses_object_port
def purge(bucket: str, cluster: SelectedCluster, as_json: bool) -> None:
    """Make all edges discard their cached responses for BUCKET.

    This happens automatically when an object or the bucket's settings change. Cached chunks are kept, because an edge
    serves a chunk only if the origin's response refers to it.
    """
    kept = set_bucket_caching(cluster.client(), bucket).edge_responses
    if as_json:
        print_json({"bucket": bucket, "purged": kept})
    else:
        print_message(
            escape_for_terminal(
                f"edges are discarding their cached responses for {bucket}"
                if kept
                else f"edges do not cache responses for {bucket}, so there is nothing to purge"
            )
        )


@click.command()
@click.argument("url", type=TEXT)
@click.argument("name", metavar="BUCKET[/PREFIX]", shell_complete=complete_object_name)
@partial_name_option
@uses_object_port
def warm(url: str, name: str, is_partial: bool, cluster: SelectedCluster, as_json: bool) -> None:
    """Prefetch objects into the edge at URL, before its clients request them.

    The data travels only from the origin to the edge, and the edge does not receive your secret key. Set AWS_CA_BUNDLE
    to the CA file that verifies the edge's certificate.
    """
    where = names.parse_name(name, is_partial=is_partial)
    access, skipped = find_connection_settings(*cluster), SkippedObjects()
    ca_file = os.environ.get("AWS_CA_BUNDLE") or access.ca_file
    at_edge = replace(
        access,
        endpoint=require_endpoint(url),
        fallbacks=(),
        ca_file=ca_file,
        certificate=None,
        directory=None,
        confirmed=True,
    )
    objects = size = 0
    with HttpClient(access) as origin, HttpClient(at_edge) as edge:
        for entry in listings.select_objects(origin, where):
            with skipped.skip_on_error(entry.key):
                if _prefetch_object(edge, at_edge, names.Name(where.bucket, entry.key), entry.size):
                    objects, size = objects + 1, size + entry.size
    if as_json:
        print_json({"objects": objects, "bytes": size, "errors": skipped.as_json()})
    else:
        print_message(f"the edge has fetched {plural(objects, 'object')}, {human_bytes(size)}")
    skipped.exit_if_any_skipped()


def _prefetch_object(edge: HttpClient, access: ConnectionSettings, name: names.Name, size: int) -> bool:
    """Make the edge prefetch one object, and return whether the edge caches it.

    Raises Unavailable (NoEdge) if the endpoint is not an edge, and the errors of `HttpClient.call`.
    """
    for start in range(0, size, WARM_BYTES_MAX):
        path = "/" + presigned_link(access, "GET", name, _LINK_LIFETIME_S, time.time()).split("/", 3)[3]
        headers = {WARM_HEADER: "1", "Range": f"bytes={start}-{start + WARM_BYTES_MAX - 1}"}
        response = edge.call("GET", path, headers=headers, presigned=True)
        if "cache-status" not in response.headers:
            raise Unavailable("NoEdge", f"{access.endpoint} is not an edge")
        if response.status != 204:
            edge.close()
            return False
        response.body()
    return size > 0
