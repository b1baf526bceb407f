"""The options that `trilith bucket add` and `trilith bucket set` share, and the requests that apply them."""

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

import click
import msgspec

from api.cli.bucket_snapshots import settings
from api.cli.objects.bucket_encryption import default_encryption_options, set_bucket_encryption
from api.cli.objects.caching import caching_options, set_bucket_caching
from api.cli.objects.compression import compression_options, set_bucket_compression
from api.cli.objects.rewrites import encrypt_existing, object_rewrite_options
from api.cli.objects.watch import set_change_feed
from api.cli.quotas import quota_options, quota_request_fields, rate_limit_options, rate_limit_request_fields
from trilith._client.http import HttpClient, decode
from trilith._client.paths import bucket_path

_ACCESS_MODES = click.Choice(("private", "public-read", "authenticated-read"))


def bucket_setting_options[**P, R](function: Callable[P, R]) -> Callable[P, R]:
    """Add an option for each field of `BucketChanges`, and the option --plan, to a command."""
    options: tuple[Callable[[Callable[P, R]], Callable[P, R]], ...] = (
        click.option(
            "--copies",
            type=click.IntRange(min=1),
            help="Number of replicas of each object. Also applies to existing objects.",
        ),
        click.option(
            "--coded",
            metavar="K+M",
            help="Use erasure coding instead of replicas, such as 4+2, or auto to choose a scheme that fits the disks.",
        ),
        click.option(
            "--access",
            type=_ACCESS_MODES,
            help="Who may list and read the bucket, in addition to users who have permissions for it.",
        ),
        click.option(
            "--versioning/--no-versioning",
            "versioned",
            default=None,
            help="Keep the old version when an object is replaced or deleted.",
        ),
        click.option(
            "--feed/--no-feed",
            default=None,
            help="Record the bucket's changes in a change feed, for `trilith watch` and other readers.",
        ),
        settings.snapshot_and_history_options,
        caching_options,
        default_encryption_options,
        compression_options,
        object_rewrite_options,
        quota_options,
        rate_limit_options,
    )
    for option in reversed(options):
        function = option(function)
    return function


@dataclass(frozen=True, slots=True)
class BucketChanges:
    """The bucket settings that the command-line options change. A field at its default leaves the setting unchanged.

    The constructor raises UsageError if the options conflict.
    """

    copies: int | None = None
    coded: str | None = None
    access: str | None = None
    versioned: bool | None = None
    feed: bool | None = None
    history: int | None = None
    every: tuple[int, ...] = ()
    keep: tuple[int, ...] = ()
    cache_control: str | None = None
    edge_responses: bool | None = None
    encrypt: bool | None = None
    key: str | None = None
    compress: bool | None = None
    compress_encrypted: bool | None = None
    existing: bool = False
    quota: int | None = None
    quota_objects: int | None = None
    limit_requests: int | None = None
    limit_bytes: int | None = None

    def __post_init__(self) -> None:
        if self.copies is not None and self.coded is not None:
            raise click.UsageError("give either --copies or --coded, not both")
        # Refuses an invalid snapshot schedule before any bucket setting is changed.
        settings.build_schedules(self.every, self.keep)
        if self.existing and not (self.encrypt or self.sets_compression):
            raise click.UsageError("--existing needs --encrypt, --compress or --no-compress")
        if self.existing and self.encrypt is False:
            raise click.UsageError(
                "--existing cannot be combined with --no-encrypt, because encrypted objects stay encrypted"
            )
        if self.key is not None and not self.encrypt:
            raise click.UsageError("--key needs --encrypt")
        if self.compress_encrypted and self.compress is False:
            raise click.UsageError("give either --no-compress or --compress-encrypted, not both")

    @property
    def redundancy_request_fields(self) -> dict[str, object]:
        """The request fields for --copies or --coded. Empty if neither option is given."""
        return {name: value for name, value in (("copies", self.copies), ("coded", self.coded)) if value is not None}

    @property
    def sets_compression(self) -> bool:
        return (self.compress, self.compress_encrypted) != (None, None)

    def apply(self, client: HttpClient, bucket: str) -> dict[str, Any]:
        """Apply the changes to a bucket, one setting at a time, and return the new settings."""

        def put(setting: str, body: object) -> dict[str, Any]:
            return decode(client.send_json("PUT", f"{bucket_path(bucket)}/{setting}", body), dict[str, Any])

        found: dict[str, Any] = {}
        if limits := quota_request_fields(self.quota, self.quota_objects):
            found |= put("quota", limits)
        if self.encrypt is not None:
            found["encryption"] = set_bucket_encryption(client, bucket, encrypt=self.encrypt, key=self.key)
        if self.access is not None:
            found |= put("access", {"access": self.access})
        if self.versioned is not None:
            found |= put("versioning", {"versioning": "enabled" if self.versioned else "suspended"})
        found |= settings.set_history_and_schedules(
            client, bucket, self.history, settings.build_schedules(self.every, self.keep)
        )
        if (self.cache_control, self.edge_responses) != (None, None):
            caching = set_bucket_caching(client, bucket, self.cache_control, edge_responses=self.edge_responses)
            found["caching"] = msgspec.to_builtins(caching)
        if self.feed is not None:
            found["feed"] = msgspec.to_builtins(set_change_feed(client, bucket, on=self.feed))
        if self.redundancy_request_fields:
            found |= put("copies", self.redundancy_request_fields)
        # Set compression and encryption of existing objects after the storage scheme (replicas or erasure coding), so
        # that each object is rewritten only once.
        if self.sets_compression:
            found["compression"] = set_bucket_compression(
                client, bucket, compress=self.compress, encrypted=self.compress_encrypted, existing=self.existing
            )
        if self.existing and self.encrypt:
            encrypt_existing(client, bucket)
        # Set the bucket's rate limits last, so that they do not slow down the requests that change its other settings.
        if rates := rate_limit_request_fields(self.limit_requests, self.limit_bytes):
            found["limits"] = put("limits", rates)
        return found
