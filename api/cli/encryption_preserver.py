"""Preserves the encryption of an object that a command copies, moves or rewrites.

As in S3, the cluster encrypts a new object according to the request or the bucket's default. So the command explicitly
requests the source object's encryption whenever that is stronger than the bucket's default.
"""

from collections.abc import Mapping
from functools import cached_property
from typing import Any

from api.cli.output import print_message
from api.client import objects
from api.client.encryption import kms_or_sse_s3_headers
from api.client.http import Client, decode
from api.client.names import Name
from api.client.paths import bucket_path
from api.client.progress import escape_for_terminal
from cluster.errors import suppress_refused
from metaraft.protocol.encryption import BucketEncryption


class EncryptionPreserver:
    """Chooses the encryption for objects that are copied or rewritten into a bucket. Warns once about each result that
    may surprise the user."""

    def __init__(self, client: Client, bucket: str) -> None:
        self._client = client
        self._bucket = bucket
        self._printed_warnings: set[str] = set()

    def encryption_headers(self, source: Name | None = None) -> dict[str, str]:
        """Return the encryption headers to add for a copy or a new version of the object `source`. The result is empty
        if the command's options already specify a key."""
        asked = {name: value for name, value in self._client.encryption.items() if "copy-source" not in name}
        if asked and asked != kms_or_sse_s3_headers(None):
            return {}
        kept = None if source is None else self.encryption_to_request(source, self.fetch_object_metadata(source))
        if kept is not None:
            return kms_or_sse_s3_headers(kept.get("key"))
        if (
            asked
            and self._bucket_default_encryption is not None
            and self._bucket_default_encryption.protection_level > 1
        ):
            return kms_or_sse_s3_headers(self._bucket_default_encryption.key)
        return {}

    def fetch_object_metadata(self, name: Name) -> dict[str, Any]:
        """Fetch an object's metadata. Return an empty dict if it cannot be read; the write that follows then reports
        the reason."""
        with suppress_refused("NoSuchKey", "NoSuchVersion", "NoSuchBucket", "MethodNotAllowed", "AccessDenied"):
            return objects.stat(self._client, name)
        return {}

    def encryption_to_request(self, source: Name, metadata: Mapping[str, Any]) -> dict[str, str] | None:
        """Return the encryption that the new object must request to match the object `source`, whose metadata is
        `metadata`. Return None if nothing should be requested."""
        stored: dict[str, str] | None = metadata.get("encryption")
        if stored is None:
            return None
        if stored["mode"] == "SSE-C":
            self._warn_once(
                "warning: an object was encrypted with your own key (SSE-C), but its new version or copy is not"
            )
            return None
        own, default = BucketEncryption("kms", stored.get("key", "")), self._bucket_default_encryption
        is_elsewhere = source.bucket != self._bucket
        # The bucket's default encryption is unknown, and explicitly requesting the cluster's default encryption key
        # could override a KMS key that the bucket specifies.
        if default is None and own.protection_level == 1:
            if is_elsewhere:
                self._warn_once(
                    f"warning: you may not read the encryption setting of {self._bucket}; "
                    "if that bucket does not encrypt, the objects are stored unencrypted"
                )
            return None
        if default is not None and default.protection_level >= own.protection_level:
            if own.protection_level == 1 or own.key_name == default.key_name:
                return None
            if is_elsewhere:
                self._warn_once(
                    f"note: objects encrypted with the key {own.key_name} are encrypted with {default.key_name} "
                    f"instead, the default key of {self._bucket}"
                )
                return None
        self._warn_once(
            f"note: objects stay encrypted under the key {own.key_name}; use `trilith cp --no-encrypt` to drop this "
            "encryption"
        )
        return stored

    @cached_property
    def _bucket_default_encryption(self) -> BucketEncryption | None:
        """The bucket's default encryption, or None if the caller may not read that setting."""
        with suppress_refused("AccessDenied"):
            found = decode(self._client.call("GET", f"{bucket_path(self._bucket)}/encryption"), dict[str, Any])
            return BucketEncryption(found["mode"] and "kms", found["key"] or "")
        return None

    def _warn_once(self, line: str) -> None:
        if line not in self._printed_warnings:
            self._printed_warnings.add(line)
            print_message(escape_for_terminal(line))
