"""The options that set the default encryption of a bucket, and the line that shows it."""

from collections.abc import Callable
from typing import Any

import click

from api.cli.options import TEXT
from api.cli.output import print_message
from api.client.progress import escape_for_terminal
from api.core.kms.names import CLUSTER_KEY_BACKUP_ADVICE
from cluster.errors import Refused
from trilith._client.http import HttpClient, decode
from trilith._client.paths import bucket_path


def default_encryption_options[**P, R](function: Callable[P, R]) -> Callable[P, R]:
    """Add the options --encrypt and --key to a command."""
    encrypt = click.option("--encrypt/--no-encrypt", default=None, help="Encrypt the bucket's new objects.")
    key = click.option("--key", type=TEXT, metavar="NAME", help="With --encrypt: use this key from `trilith kms`.")
    return encrypt(key(function))


def set_bucket_encryption(client: HttpClient, bucket: str, *, encrypt: bool, key: str | None) -> dict[str, Any]:
    """Set the default encryption of a bucket, and return the new setting. Without a `key`, a bucket that already
    encrypts keeps its current key."""
    path = f"{bucket_path(bucket)}/encryption"
    body = decode(client.call("GET", path), dict[str, Any])
    if key or not encrypt or body["mode"] is None:
        body |= {"mode": None if not encrypt else "SSE-KMS" if key else "SSE-S3", "key": key}
    try:
        found = decode(client.send_json("PUT", path, body), dict[str, Any])
    except Refused as error:
        if key or error.code != "NoSuchNamedKey":
            raise
        print_message(f"note: the bucket's key {escape_for_terminal(body['key'])} has been removed")
        found = decode(client.send_json("PUT", path, body | {"mode": "SSE-S3", "key": None}), dict[str, Any])
    if encrypt:
        print_message(f"warning: {CLUSTER_KEY_BACKUP_ADVICE}")
    return found


def describe_bucket_encryption(found: dict[str, Any]) -> str:
    """Format a bucket's default encryption as one line."""
    line = "no encryption" if found["mode"] is None else f"encryption {found['mode']}"
    if found["mode"] == "SSE-KMS":
        line += f", key {found['key'] or 'default'}"
    return escape_for_terminal(line + ("; SSE-C is refused" if found["block_customer_keys"] else ""))
