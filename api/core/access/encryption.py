"""Builds the policy condition keys for server-side encryption. Does no I/O."""

from collections.abc import Callable
from contextlib import suppress

from api.core.encryption.choice import EncryptionChoice
from api.core.encryption.headers import ALGORITHMS, CUSTOMER, KEY_ID, SSE
from cluster.errors import Refused
from metaraft.protocol.encryption import Encryption

type _Facts = dict[str, str | tuple[str, ...]]

_SSE, _KEY_ID, _CUSTOMER = f"s3:{SSE}", f"s3:{KEY_ID}", f"s3:{CUSTOMER}algorithm"

ENCRYPTION_KEYS = frozenset({_SSE, _KEY_ID, _CUSTOMER})


def upload_condition_keys(facts: _Facts, encryption: Encryption | None) -> _Facts:
    """Return the condition keys of a request that continues a multipart upload. The condition keys about encryption get
    their values from the upload.

    Only the request that creates an upload specifies its encryption mode. A policy that requires a mode must still
    allow the upload's other requests.
    """
    facts = {key: value for key, value in facts.items() if key not in ENCRYPTION_KEYS}
    if encryption is None:
        return facts
    return facts | encryption_condition_keys(
        EncryptionChoice(encryption.mode, encryption.key.name if encryption.mode == "kms" else "")
    )


def encryption_condition_keys(choice: EncryptionChoice | None) -> _Facts:
    """Return the condition keys of a request that asks for this encryption."""
    if choice is None or choice.mode is None:
        return {}
    if choice.mode == "customer":
        return {_CUSTOMER: "AES256"}
    return {_SSE: ALGORITHMS[choice.mode], **({_KEY_ID: choice.key_id} if choice.key_id else {})}


def with_key_arn(facts: _Facts, arn_of: Callable[[str], str]) -> _Facts:
    """Return the condition keys with the KMS key id replaced by the key's ARN, regardless of how the request spelled
    the id."""
    if isinstance(key_id := facts.get(_KEY_ID), str):
        with suppress(Refused):  # the request's handler refuses an invalid KMS key id
            return facts | {_KEY_ID: arn_of(key_id)}
    return facts
