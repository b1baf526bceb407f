"""Preserves the encryption of an object that a command copies, moves or rewrites.

As in S3, the cluster encrypts a new object according to the request or the bucket's default. So the command explicitly
requests the source object's encryption whenever that is stronger than the bucket's default.
"""

import threading
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from typing import Any, Self

from api.cli.output import print_message
from api.client.encryption import kms_or_sse_s3_headers
from api.client.progress import escape_for_terminal
from cluster.errors import Refused, suppress_refused
from metaraft.protocol.encryption import BucketEncryption
from trilith._client import batches, objects
from trilith._client.batches import Steps
from trilith._client.http import HttpClient, decode
from trilith._client.multipart import abort_upload
from trilith._client.names import Name
from trilith._client.paths import bucket_path, uploads_path


class _Learned:
    """The state that the threads of one command share."""

    def __init__(self) -> None:
        self.lock = threading.Lock()
        self.default: BucketEncryption | None = None
        self.has_read_default = False
        self.printed_warnings: set[str] = set()


class EncryptionPreserver:
    """Chooses the encryption for objects that are copied or rewritten into a bucket. Prints one note about each result
    that may surprise the user."""

    def __init__(self, client: HttpClient, bucket: str, learned: _Learned | None = None) -> None:
        self._client = client
        self._bucket = bucket
        self._learned = learned or _Learned()

    def using(self, client: HttpClient) -> Self:
        """Return a preserver for another thread, which shares what this one has read and printed."""
        return type(self)(client, self._bucket, self._learned)

    def encryption_headers(self, target: Name, source: Name | None = None) -> Steps[dict[str, str]]:
        """Return the encryption headers to add for `target`, which is a copy or a new version of the object `source`.
        The result is empty if the command's options already specify a key. Raises as `encryption_to_request`."""
        asked = self._headers_from_options
        if asked and asked != kms_or_sse_s3_headers(None):
            return {}
        if source:
            metadata = yield from self.fetch_object_metadata(source)
            if kept := self.encryption_to_request(target, source, metadata):
                return kms_or_sse_s3_headers(kept.get("key"))
        if asked and (default := self._default_encryption(target)) and default.protection_level > 1:
            return kms_or_sse_s3_headers(default.key)
        return {}

    def fetch_object_metadata(self, name: Name) -> Steps[dict[str, Any]]:
        """Fetch an object's metadata. Return an empty dict if it cannot be read; the write that follows then reports
        the reason."""
        codes = ("NoSuchKey", "NoSuchVersion", "NoSuchBucket", "MethodNotAllowed", "AccessDenied")
        with suppress_refused(*codes):
            if not self._client.encryption:  # a batch would be sent with these headers
                return (yield from batches.stat(self._client, name))
            with self._without_options():
                return objects.stat(self._client, name)
        return {}

    def encryption_to_request(self, target: Name, source: Name, metadata: Mapping[str, Any]) -> dict[str, str] | None:
        """Return the encryption that `target` must request to match the object `source`, whose metadata is `metadata`.
        Return None if nothing should be requested.

        Unless the options name an encryption, raises Refused if the source has a customer key (InvalidArgument), or if
        the bucket's default is needed and unknown (AccessDenied).
        """
        stored: dict[str, str] | None = metadata.get("encryption")
        if stored is None or (stored["mode"] == "SSE-C" and self._headers_from_options):
            return None
        if stored["mode"] == "SSE-C":
            raise Refused(
                "InvalidArgument",
                f"{str(source)!r} is encrypted with your own key (SSE-C), and its copy or new version would not be; "
                "use `trilith cp` with --customer-key to keep that, or with --no-encrypt to drop it",
            )
        own, default = BucketEncryption("kms", stored.get("key", "")), self._default_encryption(target)
        is_elsewhere = source.bucket != self._bucket
        if default is None and own.protection_level == 1:  # a request for SSE-S3 could override a KMS key of the bucket
            if self._headers_from_options:
                return None
            raise Refused(
                "AccessDenied",
                f"you may not write {str(target)!r} with the default encryption of its bucket; "
                "if the bucket needs another encryption, use `trilith cp` with --encrypt or --key",
                detail={"status": "403"},
            )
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

    @property
    def _headers_from_options(self) -> dict[str, str]:
        return {name: value for name, value in self._client.encryption.items() if "copy-source" not in name}

    def _default_encryption(self, target: Name) -> BucketEncryption | None:
        """Return the bucket's default encryption, or None if the caller may not write with that default."""
        learned = self._learned
        with learned.lock:
            if not learned.has_read_default:
                with self._without_options():
                    learned.default = self._read_setting() or self._default_of_empty_upload(target)
                learned.has_read_default = True
        return learned.default

    def _read_setting(self) -> BucketEncryption | None:
        with suppress_refused("AccessDenied"):
            found = decode(self._client.call("GET", f"{bucket_path(self._bucket)}/encryption"), dict[str, Any])
            return BucketEncryption(found["mode"] and "kms", found["key"] or "")
        return None

    def _default_of_empty_upload(self, target: Name) -> BucketEncryption | None:
        """Create and abort an upload, whose response shows the default to a caller who may not read the setting."""
        default = None
        with suppress_refused("AccessDenied"):
            response = self._client.call("POST", uploads_path(self._bucket), query={"key": target.key})
            mode, key = (response.headers.get(name, "") for name in kms_or_sse_s3_headers(""))
            default = BucketEncryption("kms" if mode else None, key)
            abort_upload(self._client, target, decode(response, dict[str, Any])["upload_id"])
        return default

    @contextmanager
    def _without_options(self) -> Iterator[None]:
        """Keep the client from sending the headers of the encryption options, which belong to the write."""
        options, self._client.encryption = self._client.encryption, {}
        try:
            yield
        finally:
            self._client.encryption = options

    def _warn_once(self, line: str) -> None:
        with self._learned.lock:
            if line not in self._learned.printed_warnings:
                self._learned.printed_warnings.add(line)
                print_message(escape_for_terminal(line))
