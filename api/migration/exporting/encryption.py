"""Chooses how the target encrypts the copies.

A store may silently ignore a request for encryption. So no content is sent before the target has confirmed, in a
feature test, that it encrypts.
"""

from collections.abc import Collection, Mapping

from api.client.s3 import S3Client
from api.core.encryption.headers import KEY_ID, SSE
from api.migration.exporting.difference import UNENCRYPTED
from api.migration.exporting.features import TargetFeatures
from cluster.errors import Refused
from metaraft.protocol.named_keys import DEFAULT_KEY


def key_name_from_arn(arn: str) -> str:
    """Return the name of a KMS key, given its ARN. The ARN format differs between stores."""
    return arn.replace("/", ":").rpartition(":")[2]


class TargetEncryption:
    """Chooses the encryption headers for copies in one bucket of the target. Thread-safe.

    With `allows_plain`, objects are sent unencrypted if the target cannot encrypt. `restricted_keys` lists the KMS keys
    that only some users may use in this cluster, if the target cannot enforce such a restriction.
    """

    def __init__(self, features: TargetFeatures, restricted_keys: Collection[str], *, allows_plain: bool) -> None:
        self._features, self._restricted_keys, self._allows_plain = features, restricted_keys, allows_plain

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
            if not (refusal := self._features.why_no_encryption(target, *choice)):
                lost = f"the key {name or DEFAULT_KEY}, so the target encrypts with a key of its own"
                return _encryption_headers(*choice), [] if choice == (mode, name) else [lost]
        if self._allows_plain:
            return {}, [UNENCRYPTED]
        raise Refused(
            "CannotEncrypt",
            f"the target cannot encrypt the object ({refusal}); pass --unencrypted to store it unencrypted",
        )


def _encryption_headers(mode: str, name: str) -> dict[str, str]:
    return {SSE: mode} | ({KEY_ID: name} if name else {})
