"""The options that say what caches may keep of a bucket, and the line that shows it."""

from collections.abc import Callable

import click

from api.cli.options import TEXT
from api.client.http import Client, decode
from api.client.paths import bucket_path
from api.client.progress import shown
from api.protocols.rest.schema import BucketCaching


def takes_caching[**P, R](function: Callable[P, R]) -> Callable[P, R]:
    """The options `cache_control` and `edge_responses`."""
    default = click.option(
        "--cache-control", type=TEXT, metavar="VALUE", help="For public objects that have none; '' removes it."
    )
    edges = click.option(
        "--edge-responses/--no-edge-responses",
        default=None,
        help="Let edges answer public reads without the origin, as long as Cache-Control allows.",
    )
    return default(edges(function))


def set_caching(
    client: Client, bucket: str, cache_control: str | None = None, *, edge_responses: bool | None = None
) -> BucketCaching:
    """Change what is not None. Edges drop the responses of the bucket in any case."""
    body = {"cache_control": cache_control, "edge_responses": edge_responses}
    return decode(client.send_json("PUT", f"{bucket_path(bucket)}/caching", body), BucketCaching)


def describe_caching(found: BucketCaching) -> str:
    """One line for the caching of a bucket."""
    default = f"default Cache-Control {found.cache_control}" if found.cache_control else "no default Cache-Control"
    edges = "answer public reads by themselves" if found.edge_responses else "ask the origin for each read"
    return shown(f"{default}; edges {edges}")
