"""All folders of one MinIO, with the variables that it was started with."""

import hashlib
import re
from collections.abc import Mapping, Sequence
from dataclasses import replace
from pathlib import Path

from api.migration.minio.drives import system_files
from api.migration.minio.drives.coded_drives import CodedDrives
from api.migration.minio.drives.encryption import MasterKey
from api.migration.minio.drives.files import SYSTEM
from api.migration.minio.drives.layout import read_layout
from api.migration.minio.drives.objects import Object, unsupported
from api.migration.minio.drives.plain_files import PlainFiles
from api.migration.minio.drives.shards import Check
from api.migration.minio.drives.stored import StoredVersion
from api.operator.minio.admin.encryption import decrypt
from api.operator.minio.config.variables import Variables, docker_secret
from cluster.errors import Corrupt, Refused
from cluster.limits import MIB

DEFAULT_ROOT = "minioadmin"
"""MinIO's root user and its password, if no variable names them."""

_SYSTEM_FILE_BYTES_MAX = 16 * MIB
_BUCKET = re.compile(r"(?!minio$)[A-Za-z0-9][A-Za-z0-9._:-]{1,61}[A-Za-z0-9]")
"""The names of the folders that MinIO serves as buckets."""


class Volume:
    """MinIO's folders, in any order. Some may be missing. It keeps no file open, and is thread-safe.

    `root_user` and `root_password` are empty if the variables lack them. The methods raise Corrupt (Unreadable).
    """

    def __init__(self, folders: Sequence[Path], variables: Mapping[str, str]) -> None:
        """Raises Refused if a variable is not valid (BadConfig), or if the folders are not enough drives of one known
        MinIO (NotMinio, UnknownFormat, MixedDeployments, TooFewDrives). Raises OSError for a file that a variable
        names."""
        self.variables = variables
        self._given = given = Variables(variables)
        self.root_user = given.secret("ROOT_USER", "ACCESS_KEY") or docker_secret("access_key")
        self.root_password = given.secret("ROOT_PASSWORD", "SECRET_KEY") or docker_secret("secret_key")
        try:
            self.master_key = MasterKey(given.secret("KMS_SECRET_KEY") or docker_secret("kms_master_key"))
        except ValueError:
            raise Refused("BadConfig", "MINIO_KMS_SECRET_KEY must be a name, a colon and 32 bytes in Base64") from None
        self.layout = layout = read_layout(folders)
        first = layout.sets[0][0]
        self.drives = PlainFiles(first) if first and layout.format == "fs" else CodedDrives(layout)
        if layout.format == "xl":
            self._require_all_pools()

    def buckets(self, *, leftovers: bool = False) -> list[str]:
        """The names of the buckets, or of the `leftovers` that deleted buckets have on a few drives."""
        folders = self.drives.folders()
        return sorted(name for name, exists in folders.items() if exists != leftovers and _BUCKET.fullmatch(name))

    def bucket_settings(self, bucket: str) -> system_files.BucketSettings:
        return system_files.bucket_settings(lambda name: self.system_file(f"buckets/{bucket}/{name}"))

    def object(self, bucket: str, key: str, stored: StoredVersion) -> Object | None:
        """A version as a client sees it; None for a delete marker."""
        if reason := stored.damage or unsupported(stored.internal):
            raise Corrupt("Unreadable", reason)
        return None if stored.marker else Object(bucket, key, stored, self.master_key)

    def config(self) -> dict[str, str]:
        """What `mc admin config` has set, as the variables of MinIO that mean the same."""
        raw = self.secret_file("config/config.json")
        return {} if raw is None else system_files.config_variables(raw)

    def cors_origins(self) -> list[str]:
        """The origins that a variable or `mc admin config` allows; none if MinIO has its default."""
        return self._given.items(name := "API_CORS_ALLOW_ORIGIN") or Variables(self.config()).items(name)

    def system_file(self, name: str) -> bytes | None:
        """The verified content of an object in `.minio.sys`; None if it does not exist."""
        versions = self.drives.key(SYSTEM, name).versions
        try:
            if not versions or (found := self.object(SYSTEM, name, versions[0])) is None:
                return None
            if found.size > _SYSTEM_FILE_BYTES_MAX:
                raise Corrupt("Unreadable", f"it has {found.size} bytes; the limit is {_SYSTEM_FILE_BYTES_MAX}")
            content = b"".join(found.content())
            is_right = hashlib.md5(content, usedforsecurity=False).hexdigest() == found.etag
            return content if is_right else b"".join(found.content(Check.HASHES))
        except Corrupt as error:
            raise Corrupt("Unreadable", f"{SYSTEM}/{name}: {error.message}") from None

    def secret_file(self, name: str) -> bytes | None:
        """As `system_file`, for JSON that may be encrypted with the master key or with the root user's password."""
        if (raw := self.system_file(name)) is None or raw.decode(errors="ignore").encode() == raw:
            return raw
        try:
            if raw[:1] + raw[4:7] == b'\1\0{"':
                return self.master_key.decrypt_file(SYSTEM, name, raw)
            return decrypt(f"{self.root_user or DEFAULT_ROOT}:{self.root_password or DEFAULT_ROOT}", raw)
        except ValueError as error:
            reason = str(error)
        except Refused:
            reason = "it is damaged, or encrypted with another MINIO_ROOT_USER and MINIO_ROOT_PASSWORD"
        raise Corrupt("Unreadable", f"{SYSTEM}/{name}: {reason}")

    def _require_all_pools(self) -> None:
        """Raises Refused (TooFewDrives) if a whole pool is missing. Only `pool.bin` shows that, because a drive's
        `format.json` describes the drive's own pool alone."""
        try:
            pools = system_files.pools(raw) if (raw := self.system_file("pool.bin")) else []
        except Corrupt as error:
            note = f"it is unknown whether MinIO has further pools: {error.message}"
            self.layout = replace(self.layout, notes=(*self.layout.notes, note))
            return
        if len(pools) > self.layout.pools:
            message = (
                f"MinIO has {len(pools)} pools ({' '.join(pools)[:400]}), and the folders have {self.layout.pools}"
            )
            raise Refused("TooFewDrives", message)
