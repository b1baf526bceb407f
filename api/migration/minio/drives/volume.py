"""A volume: all drives of one MinIO deployment, together with the environment variables that MinIO was started with."""

import hashlib
import re
from collections.abc import Mapping, Sequence
from dataclasses import replace
from pathlib import Path

from api.migration.minio.drives import system_files
from api.migration.minio.drives.coded_drives import ErasureCodedDrives
from api.migration.minio.drives.encryption import MasterKey
from api.migration.minio.drives.files import MINIO_SYSTEM_FOLDER
from api.migration.minio.drives.layout import read_layout
from api.migration.minio.drives.objects import MinioObject, why_version_cannot_be_imported
from api.migration.minio.drives.plain_files import FsLayoutDrive
from api.migration.minio.drives.shards import ShardCheck
from api.migration.minio.drives.stored import StoredVersion
from api.operator.minio.admin.encryption import decrypt
from api.operator.minio.config.variables import MinioVariables, read_docker_secret
from cluster.errors import Corrupt, Refused
from cluster.limits import MIB

DEFAULT_ROOT = "minioadmin"
"""The name and the password of MinIO's root user if no environment variable sets them."""

_SYSTEM_FILE_BYTES_MAX = 16 * MIB
_BUCKET_NAME = re.compile(r"(?!minio$)[A-Za-z0-9][A-Za-z0-9._:-]{1,61}[A-Za-z0-9]")
"""Matches the folder names that MinIO serves as buckets."""


class Volume:
    """Read access to the drives of one MinIO deployment. It keeps no file open, and is thread-safe.

    The folders may be given in any order, and some may be missing. `root_user` and `root_password` are empty if the
    variables do not set them. The methods raise Corrupt (Unreadable) if the data cannot be read.
    """

    def __init__(self, folders: Sequence[Path], variables: Mapping[str, str]) -> None:
        """Read the layout of the folders, and the credentials from the variables.

        Raises Refused (BadConfig) if a variable is invalid, and Refused (NotMinio, UnknownFormat, MixedDeployments,
        TooFewDrives) unless the folders are enough drives of one supported MinIO deployment. Raises OSError if a file
        that a variable refers to cannot be read.
        """
        self.variables = variables
        self._given = given = MinioVariables(variables)
        self.root_user = given.get_secret("ROOT_USER", "ACCESS_KEY") or read_docker_secret("access_key")
        self.root_password = given.get_secret("ROOT_PASSWORD", "SECRET_KEY") or read_docker_secret("secret_key")
        try:
            self.master_key = MasterKey(given.get_secret("KMS_SECRET_KEY") or read_docker_secret("kms_master_key"))
        except ValueError:
            raise Refused("BadConfig", "MINIO_KMS_SECRET_KEY must be a name, a colon and 32 bytes in Base64") from None
        self.layout = layout = read_layout(folders)
        first = layout.sets[0][0]
        self.drives = FsLayoutDrive(first) if first and layout.format == "fs" else ErasureCodedDrives(layout)
        if layout.format == "xl":
            self._require_all_pools()

    def buckets(self, *, leftovers: bool = False) -> list[str]:
        """Return the names of the buckets. With `leftovers`, return instead the folders that deleted buckets have left
        on a few drives."""
        folders = self.drives.list_top_folders()
        return sorted(name for name, exists in folders.items() if exists != leftovers and _BUCKET_NAME.fullmatch(name))

    def bucket_settings(self, bucket: str) -> system_files.BucketSettings:
        return system_files.parse_bucket_settings(lambda name: self.read_system_file(f"buckets/{bucket}/{name}"))

    def open_object(self, bucket: str, key: str, stored: StoredVersion) -> MinioObject | None:
        """Return a stored version as a client would see it, or None for a delete marker."""
        if reason := stored.damage or why_version_cannot_be_imported(stored.internal):
            raise Corrupt("Unreadable", reason)
        return None if stored.marker else MinioObject(bucket, key, stored, self.master_key)

    def read_config(self) -> dict[str, str]:
        """Return the settings made with `mc admin config`, as the equivalent MinIO environment variables."""
        raw = self.read_encrypted_system_file("config/config.json")
        return {} if raw is None else system_files.parse_config_as_variables(raw)

    def cors_origins(self) -> list[str]:
        """Return the CORS origins that an environment variable or `mc admin config` allows. The list is empty if MinIO
        uses its default."""
        return self._given.get_list(name := "API_CORS_ALLOW_ORIGIN") or MinioVariables(self.read_config()).get_list(
            name
        )

    def read_system_file(self, name: str) -> bytes | None:
        """Return the verified content of an object in `.minio.sys`, or None if it does not exist."""
        versions = self.drives.read_key(MINIO_SYSTEM_FOLDER, name).versions
        try:
            if not versions or (found := self.open_object(MINIO_SYSTEM_FOLDER, name, versions[0])) is None:
                return None
            if found.size > _SYSTEM_FILE_BYTES_MAX:
                raise Corrupt("Unreadable", f"the file has {found.size} bytes; the limit is {_SYSTEM_FILE_BYTES_MAX}")
            content = b"".join(found.read_content())
            is_right = hashlib.md5(content, usedforsecurity=False).hexdigest() == found.etag
            return content if is_right else b"".join(found.read_content(ShardCheck.HASHES))
        except Corrupt as error:
            raise Corrupt("Unreadable", f"{MINIO_SYSTEM_FOLDER}/{name}: {error.message}") from None

    def read_encrypted_system_file(self, name: str) -> bytes | None:
        """Return the content of a JSON file in `.minio.sys`, or None if it does not exist. The file is decrypted if it
        is encrypted with the master key or with the root password."""
        if (raw := self.read_system_file(name)) is None or raw.decode(errors="ignore").encode() == raw:
            return raw
        try:
            if raw[:1] + raw[4:7] == b'\1\0{"':
                return self.master_key.decrypt_file(MINIO_SYSTEM_FOLDER, name, raw)
            return decrypt(f"{self.root_user or DEFAULT_ROOT}:{self.root_password or DEFAULT_ROOT}", raw)
        except ValueError as error:
            reason = str(error)
        except Refused:
            reason = "the file is damaged, or was encrypted with a different MINIO_ROOT_USER and MINIO_ROOT_PASSWORD"
        raise Corrupt("Unreadable", f"{MINIO_SYSTEM_FOLDER}/{name}: {reason}")

    def _require_all_pools(self) -> None:
        """Check that the folders include all of MinIO's pools, and raise Refused (TooFewDrives) if a pool is missing.

        Only `pool.bin` lists all pools, because a drive's `format.json` describes only its own pool.
        """
        try:
            pools = system_files.parse_active_pools(raw) if (raw := self.read_system_file("pool.bin")) else []
        except Corrupt as error:
            note = f"cannot determine whether MinIO has additional pools: {error.message}"
            self.layout = replace(self.layout, notes=(*self.layout.notes, note))
            return
        if len(pools) > self.layout.pools:
            message = (
                f"MinIO has {len(pools)} pools ({' '.join(pools)[:400]}), but the given folders include only "
                f"{self.layout.pools}"
            )
            raise Refused("TooFewDrives", message)
