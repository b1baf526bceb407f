"""Parses the key ids with which clients refer to a named key. Does no I/O.

Source: AWS KMS Developer Guide, 'Key identifiers'. The name of a key is both its key id and its alias. The region and
the account in an ARN are ignored, because all keys belong to the cluster.
"""

import re

from cluster.config import KEY_NAME
from cluster.errors import Refused
from metaraft.protocol.named_keys import DEFAULT_KEY

CLUSTER_KEY_BACKUP_ADVICE = (
    "encrypted objects are lost without cluster.key; each backup contains it, so make one with `trilith backup add`"
)

_KEY_ID = re.compile(
    rf"(?:alias/|arn:aws[a-z-]*:kms:(?:[^:]*:[^:]*:(?:key|alias)/)?)?(?P<name>aws/s3|{KEY_NAME.pattern})"
)
"""Matches a key name, `alias/NAME`, or an ARN. It also accepts MinIO's form of the ARN, which has no region and no
account."""


def key_name(key_id: str) -> str:
    """Return the name of the key that a client's key id refers to. Raises Refused (NoSuchNamedKey) if the id is
    malformed."""
    if not key_id:
        return DEFAULT_KEY
    found = _KEY_ID.fullmatch(key_id)
    if found is None:
        raise Refused(
            "NoSuchNamedKey",
            f"{key_id[:200]!r} is not a valid KMS key id; use the name of a key, alias/NAME, or the key's ARN",
        )
    return DEFAULT_KEY if found["name"] == "aws/s3" else found["name"]


def no_such_key(name: str) -> Refused:
    """Return the error for a write that requests a named key that does not exist."""
    return Refused("NoSuchNamedKey", f"there is no key {name!r}; `trilith kms add {name}` creates it")
