"""Chooses how the target encrypts the copies.

A store may silently ignore a request for encryption. So each encryption mode is tested first with a one-byte multipart
upload, which is then aborted. No content is sent before the target has confirmed that it encrypts.
"""

import threading
from collections.abc import Collection, Mapping

from api.client.http import http_status_of
from api.client.s3 import S3Client, s3_path, server_reason_of
from api.client.s3_writes import begin_upload
from api.core.encryption.headers import KEY_ID, SSE
from api.migration.exporting.difference import UNENCRYPTED
from cluster.errors import Refused
from metaraft.protocol.named_keys import DEFAULT_KEY

_PROBE_OBJECT_KEY = "trilith-export-trial"


def key_name_from_arn(arn: str) -> str:
    """Return the name of a KMS key, given its ARN. The ARN format differs between stores."""
    return arn.replace("/", ":").rpartition(":")[2]


class TargetEncryption:
    """Chooses the encryption headers for copies in one bucket of the target. Thread-safe.

    With `allows_plain`, objects are sent unencrypted if the target cannot encrypt. `restricted_keys` lists the KMS keys
    that only some users may use in this cluster, if the target cannot enforce such a restriction.
    """

    def __init__(self, bucket: str, restricted_keys: Collection[str], *, allows_plain: bool) -> None:
        self._path, self._restricted_keys, self._allows_plain = (
            s3_path(bucket, _PROBE_OBJECT_KEY),
            restricted_keys,
            allows_plain,
        )
        self._refusals: dict[tuple[str, str], str] = {}
        self._lock = threading.Lock()

    def choose_encryption_headers(
        self, target: S3Client, source_headers: Mapping[str, str]
    ) -> tuple[dict[str, str], list[str]]:
        """Return the encryption headers for the copy of an object with the headers `source_headers`, and the features
        that the copy then lacks.

        Raises Refused (CannotEncrypt) if the target cannot encrypt, Refused (RestrictedKey) if only some users may use
        the object's key, and the errors of the target.
        """
        if not (mode := source_headers.get(SSE, "")):
            return {}, []
        name = "" if (name := key_name_from_arn(source_headers.get(KEY_ID, ""))) == DEFAULT_KEY else name
        if name in self._restricted_keys:
            message = f"the object's encryption key {name} is restricted to some users, and MinIO cannot enforce that"
            raise Refused(
                "RestrictedKey",
                f"{message}; to export the object, lift the restriction with `trilith kms set {name} --for '*'`",
            )
        refusal = ""
        for choice in dict.fromkeys([(mode, name), (mode, ""), ("AES256", "")]):
            if not (refusal := self._cached_refusal_reason(target, choice)):
                lost = f"the key {name or DEFAULT_KEY}, so the target encrypts with a key of its own"
                return _encryption_headers(*choice), [] if choice == (mode, name) else [lost]
        if self._allows_plain:
            return {}, [UNENCRYPTED]
        raise Refused(
            "CannotEncrypt",
            f"the target cannot encrypt the object ({refusal}); pass --unencrypted to store it unencrypted",
        )

    def _cached_refusal_reason(self, target: S3Client, choice: tuple[str, str]) -> str:
        with self._lock:
            if choice not in self._refusals:
                self._refusals[choice] = self._probe_encryption(target, _encryption_headers(*choice))
            return self._refusals[choice]

    def _probe_encryption(self, target: S3Client, headers: dict[str, str]) -> str:
        try:
            upload = {"uploadId": begin_upload(target, self._path, headers)}
        except Refused as error:
            if http_status_of(error) not in ("400", "404", "501"):
                raise
            return server_reason_of(error)
        try:
            response = target.send_bytes("PUT", self._path, b"0", upload | {"partNumber": "1"})
            response.body()
        finally:
            target.call("DELETE", self._path, query=upload).body()
        return "" if response.headers.get(SSE) == headers[SSE] else "it ignores the encryption headers"


def _encryption_headers(mode: str, name: str) -> dict[str, str]:
    return {SSE: mode} | ({KEY_ID: name} if name else {})
