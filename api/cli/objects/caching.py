"""The options that control how clients and edges may cache a bucket's objects, and the output line for these
settings."""

from collections.abc import Callable

import click

from api.cli.options import TEXT
from api.client.progress import escape_for_terminal
from trilith._client.http import HttpClient, decode
from trilith._client.paths import bucket_path
from trilith._protocol.schema import BucketCaching


def caching_options[**P, R](function: Callable[P, R]) -> Callable[P, R]:
    """Add the options --cache-control and --edge-responses to a command."""
    default = click.option(
        "--cache-control",
        type=TEXT,
        metavar="VALUE",
        help="Default Cache-Control header for public objects that have none; '' removes it.",
    )
    edges = click.option(
        "--edge-responses/--no-edge-responses",
        default=None,
        help="Let edges answer public reads without contacting the origin, for as long as Cache-Control allows.",
    )
    return default(edges(function))


def set_bucket_caching(
    client: HttpClient, bucket: str, cache_control: str | None = None, *, edge_responses: bool | None = None
) -> BucketCaching:
    """Update a bucket's caching settings; None leaves a setting unchanged. Every call also makes the edges discard
    their cached responses for the bucket."""
    body = {"cache_control": cache_control, "edge_responses": edge_responses}
    return decode(client.send_json("PUT", f"{bucket_path(bucket)}/caching", body), BucketCaching)


def describe_caching_settings(found: BucketCaching) -> str:
    """Format a bucket's caching settings as one line."""
    default = f"default Cache-Control {found.cache_control}" if found.cache_control else "no default Cache-Control"
    edges = (
        "answer public reads without contacting the origin" if found.edge_responses else "ask the origin for each read"
    )
    return escape_for_terminal(f"{default}; edges {edges}")
