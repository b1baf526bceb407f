"""Chooses the encryption of copies. A store may ignore a request for encryption, so each kind is tried with one byte of
an upload that is then aborted. No content is sent before the target has confirmed its encryption."""

import threading
from collections.abc import Collection, Mapping

from api.client.http import status_of
from api.client.s3 import S3Client, path_of, reason_of
from api.client.s3_writes import begin_upload
from api.core.encryption.headers import KEY_ID, SSE
from api.migration.exporting.difference import UNENCRYPTED
from cluster.errors import Refused
from metaraft.protocol.named_keys import DEFAULT_KEY

_TRIED_KEY = "trilith-export-trial"


def key_name(arn: str) -> str:
    """The name of a named key. Each store has its own form of the ARN."""
    return arn.replace("/", ":").rpartition(":")[2]


class Encryption:
    """The encryption in one bucket of the target. Thread-safe.

    `allows_plain` sends objects in plain text if the target cannot encrypt. `restricted_keys` names the keys that not
    all users may use here, if the target cannot restrict a key.
    """

    def __init__(self, bucket: str, restricted_keys: Collection[str], *, allows_plain: bool) -> None:
        self._path, self._restricted_keys, self._allows_plain = (
            path_of(bucket, _TRIED_KEY),
            restricted_keys,
            allows_plain,
        )
        self._refusals: dict[tuple[str, str], str] = {}
        self._lock = threading.Lock()

    def choose(self, target: S3Client, own: Mapping[str, str]) -> tuple[dict[str, str], list[str]]:
        """The headers that encrypt the copy of an object with the headers `own`, and what the copy then lacks. Raises
        Refused (CannotEncrypt, RestrictedKey) and the errors of the target."""
        if not (mode := own.get(SSE, "")):
            return {}, []
        name = "" if (name := key_name(own.get(KEY_ID, ""))) == DEFAULT_KEY else name
        if name in self._restricted_keys:
            message = f"only some users may use its key {name}, and MinIO has no such limit"
            raise Refused("RestrictedKey", f"{message}; `trilith kms set {name} --for '*'` gives the limit up")
        refusal = ""
        for choice in dict.fromkeys([(mode, name), (mode, ""), ("AES256", "")]):
            if not (refusal := self._refusal(target, choice)):
                lost = f"the key {name or DEFAULT_KEY}, so the target encrypts with a key of its own"
                return _headers(*choice), [] if choice == (mode, name) else [lost]
        if self._allows_plain:
            return {}, [UNENCRYPTED]
        raise Refused("CannotEncrypt", f"the target does not encrypt ({refusal}); --unencrypted sends it in plain text")

    def _refusal(self, target: S3Client, choice: tuple[str, str]) -> str:
        with self._lock:
            if choice not in self._refusals:
                self._refusals[choice] = self._try(target, _headers(*choice))
            return self._refusals[choice]

    def _try(self, target: S3Client, headers: dict[str, str]) -> str:
        try:
            upload = {"uploadId": begin_upload(target, self._path, headers)}
        except Refused as error:
            if status_of(error) not in ("400", "404", "501"):
                raise
            return reason_of(error)
        try:
            response = target.send("PUT", self._path, b"0", upload | {"partNumber": "1"})
            response.body()
        finally:
            target.call("DELETE", self._path, query=upload).body()
        return "" if response.headers.get(SSE) == headers[SSE] else "it ignores the request"


def _headers(mode: str, name: str) -> dict[str, str]:
    return {SSE: mode} | ({KEY_ID: name} if name else {})
