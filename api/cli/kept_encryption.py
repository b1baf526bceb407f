"""Keeps the encryption of an object that a command copies, moves or stores again.

The cluster encrypts a new object as its request or its bucket says, as S3 does. So the command asks for the encryption
of the previous object wherever that is stronger than the bucket's.
"""

from collections.abc import Mapping
from functools import cached_property
from typing import Any

from api.cli.output import say
from api.client import objects
from api.client.encryption import named_key_headers
from api.client.http import Client, decode
from api.client.names import Name
from api.client.paths import bucket_path
from api.client.progress import shown
from cluster.errors import suppress_refused
from metaraft.protocol.encryption import BucketEncryption


class KeptEncryption:
    """Chooses the encryption of new objects in a bucket, and says once where that may surprise."""

    def __init__(self, client: Client, bucket: str) -> None:
        self._client = client
        self._bucket = bucket
        self._said: set[str] = set()

    def headers(self, former: Name | None = None) -> dict[str, str]:
        """The headers for a copy or a successor of the object `former`, unless the options have named a key."""
        asked = {name: value for name, value in self._client.encryption.items() if "copy-source" not in name}
        if asked and asked != named_key_headers(None):
            return {}
        kept = None if former is None else self.of(former, self.facts(former))
        if kept is not None:
            return named_key_headers(kept.get("key"))
        if asked and self._default is not None and self._default.strength > 1:
            return named_key_headers(self._default.key)
        return {}

    def facts(self, name: Name) -> dict[str, Any]:
        """The metadata of an object. Empty if there is none to read; the write that follows reports why."""
        with suppress_refused("NoSuchKey", "NoSuchVersion", "NoSuchBucket", "MethodNotAllowed", "AccessDenied"):
            return objects.stat(self._client, name)
        return {}

    def of(self, former: Name, facts: Mapping[str, Any]) -> dict[str, str] | None:
        """The encryption in the metadata of `former` if the new object must ask for it, or None."""
        stored: dict[str, str] | None = facts.get("encryption")
        if stored is None:
            return None
        if stored["mode"] == "SSE-C":
            self._say("warning: an object had your own key (SSE-C), and its new version or copy does not")
            return None
        own, default = BucketEncryption("kms", stored.get("key", "")), self._default
        is_elsewhere = former.bucket != self._bucket
        if default is None and own.strength == 1:  # asking for it could replace a named key of the bucket
            if is_elsewhere:
                self._say(f"warning: if {self._bucket} does not encrypt, which you may not read, objects become plain")
            return None
        if default is not None and default.strength >= own.strength:
            if own.strength == 1 or own.key_name == default.key_name:
                return None
            if is_elsewhere:
                self._say(f"note: objects under the key {own.key_name} get {default.key_name}, that of {self._bucket}")
                return None
        self._say(f"note: objects stay encrypted under the key {own.key_name}; `trilith cp --no-encrypt` drops it")
        return stored

    @cached_property
    def _default(self) -> BucketEncryption | None:
        """None if the caller may not read it."""
        with suppress_refused("AccessDenied"):
            found = decode(self._client.call("GET", f"{bucket_path(self._bucket)}/encryption"), dict[str, Any])
            return BucketEncryption(found["mode"] and "kms", found["key"] or "")
        return None

    def _say(self, line: str) -> None:
        if line not in self._said:
            self._said.add(line)
            say(shown(line))
