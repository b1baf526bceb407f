"""Checks the length of policy documents. The state machine does not parse the documents. Does no I/O."""

from collections.abc import Collection

from metaraft.protocol.iam.model import (
    DIALECT,
    DIALECT_CHARACTERS_MAX,
    DIALECT_LEVEL,
    POLICY_CHARACTERS_MAX,
    WHITE_SPACE_FACTOR,
)

_WHITE_SPACE = " \t\r\n"


def count_policy_characters(document: str) -> int:
    """Return the length of a policy document as IAM counts it: without JSON white space."""
    return len(document) - sum(map(document.count, _WHITE_SPACE))


def invalid_documents_size(documents: Collection[str], characters_max: int) -> str | None:
    """Return an error message if these policy documents together exceed their size limit, or None."""
    size = sum(map(count_policy_characters, documents))
    if size > characters_max:
        return f"at most {characters_max} characters of policies are possible here, not {size}"
    size, bytes_max = sum(len(one.encode()) for one in documents), WHITE_SPACE_FACTOR * characters_max
    return None if size <= bytes_max else f"with white space at most {bytes_max} bytes are possible here, not {size}"


def invalid_policy_size(document: str, level: int) -> str | None:
    """Return an error message if the document of a managed policy or of an access key exceeds its size limit, or
    None."""
    is_of_minio = level >= DIALECT_LEVEL and f'"{DIALECT}"' in document
    return invalid_documents_size((document,), DIALECT_CHARACTERS_MAX if is_of_minio else POLICY_CHARACTERS_MAX)
