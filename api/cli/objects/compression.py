"""The options that set the compression of a bucket, and the line that shows it."""

from collections.abc import Callable
from typing import Any

import click
import msgspec

from api.cli.output import print_message
from cluster.text import human_bytes
from trilith._client.http import HttpClient, decode
from trilith._client.paths import bucket_path
from trilith._protocol.schema import BucketCompression

_LENGTH_LEAK_WARNING = (
    "warning: the stored length of an encrypted object shows how well its content compresses; "
    "an attacker who can add text to that content can use the length to guess the rest"
)


def compression_options[**P, R](function: Callable[P, R]) -> Callable[P, R]:
    """Add the options --compress and --compress-encrypted to a command."""
    compress = click.option(
        "--compress/--no-compress", default=None, help="Compress the bucket's new objects with zstd."
    )
    encrypted = click.option(
        "--compress-encrypted/--no-compress-encrypted",
        default=None,
        help="Compress encrypted objects too. Their stored lengths then reveal information about their content.",
    )
    return compress(encrypted(function))


def set_bucket_compression(
    client: HttpClient, bucket: str, *, compress: bool | None, encrypted: bool | None, existing: bool
) -> dict[str, Any]:
    """Update a bucket's compression, and return the new setting. None leaves a field unchanged.

    If the setting does not change, its `existing` flag (also convert existing objects) is kept.
    """
    path = f"{bucket_path(bucket)}/compression"
    old = decode(client.call("GET", path), BucketCompression)
    is_on = bool(encrypted or old.compress) if compress is None else compress
    new = BucketCompression(is_on, is_on and (old.encrypted if encrypted is None else encrypted), old.existing)
    new.existing = existing or (old.existing and new == old)
    found = decode(client.send_json("PUT", path, new), dict[str, Any])
    if encrypted:
        print_message(_LENGTH_LEAK_WARNING)
    return found


def describe_compression_setting(found: dict[str, Any]) -> str:
    """Format a bucket's compression setting and the space that it saves as one line."""
    setting = msgspec.convert(found.get("compression", {"compress": False}), BucketCompression)
    line = f"{'' if setting.compress else 'no '}compression of new {'and existing ' * setting.existing}objects"
    if setting.compress:
        line += ", also if they are encrypted" if setting.encrypted else ", unless they are encrypted"
    if (stored := found.get("compressed_bytes")) is not None:
        line += f"; stored in {human_bytes(stored)}, {100 * (found['bytes'] - stored) // found['bytes']} % saved"
    return line
