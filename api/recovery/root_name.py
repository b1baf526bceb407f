"""Finds the id of root's account, which is the first name of the root user. Another id would own nothing. Blocking."""

from collections import Counter
from pathlib import Path

import msgspec

from cluster.config import Identity
from cluster.identity import Credentials, read_credentials
from cluster.local.setup import Secrets
from metaraft.recovery.salvage.objects import NOBODY
from metaraft.rows.access import decode_user
from metaraft.rows.lmdb import LmdbReader
from metaraft.rows.lookups import decode_bucket, rows_below
from metaraft.rows.schema import Kind, prefix, user_id_key
from metaraft.snapshot.snapshot_file import open_snapshot


def stored_root_name(credentials: Path | None, secrets: Secrets | None) -> str:
    """Empty if the root key is lost."""
    if credentials is not None:
        return read_credentials(credentials).account_id
    content = secrets.files.get(Identity().credentials) if secrets else None
    return msgspec.json.decode(content, type=Credentials).account_id if content else ""


def root_name_in(file: Path) -> str:
    """The account in a backup file that has buckets or users, and is no user's. Empty if there is none."""
    with open_snapshot(file) as txn:
        rows = LmdbReader(txn)
        owners = Counter(decode_bucket(row).owner for _, row in rows_below(rows, prefix(Kind.BUCKET)))
        owners.update(decode_user(row).account for _, row in rows_below(rows, prefix(Kind.USER)))
        names = (name for name, _ in owners.most_common() if name not in ("", NOBODY))
        return next((name for name in names if rows.get(user_id_key(name)) is None), "")
