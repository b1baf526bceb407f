"""Parses MinIO's files for bucket settings, pools and server configuration. Does no I/O. All functions raise Corrupt
(Unreadable) if a file has an unknown format."""

import contextlib
import re
from collections.abc import Callable, Iterator
from typing import Any, NamedTuple

import msgspec

from cluster.errors import UNDECODABLE, Corrupt

QUOTA = "quota"

_SETTING_LOCATIONS = {
    "policy": ("PolicyConfigJSON", "policy.json"),
    "notification": ("NotificationConfigXML", "notification.xml"),
    "lifecycle": ("LifecycleConfigXML", "lifecycle.xml"),
    "object-lock": ("ObjectLockConfigXML", "object-lock.xml"),
    "versioning": ("VersioningConfigXML", "versioning.xml"),
    "encryption": ("EncryptionConfigXML", "bucket-encryption.xml"),
    "tagging": ("TaggingConfigXML", "tagging.xml"),
    "replication": ("ReplicationConfigXML", "replication.xml"),
    "cors": ("CorsConfigXML", "cors.xml"),  # only Silo, a fork of MinIO, stores CORS rules
    QUOTA: ("QuotaConfigJSON", "quota.json"),
}
"""Where MinIO stores each bucket setting, by S3 query parameter: the field in `.metadata.bin`, and the file name in
releases that had no `.metadata.bin`."""

_IGNORED_FIELDS = re.compile(r"Name|Created|LockEnabled|.*UpdatedAt|BucketTargets.*")
"""The fields in `.metadata.bin` that can be ignored. The replication targets are reported with the setting
`replication`."""

_LEGACY_LOCK_DOCUMENTS = {
    "object-lock": b"<ObjectLockConfiguration><ObjectLockEnabled>Enabled</ObjectLockEnabled></ObjectLockConfiguration>",
    "versioning": b"<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>",
}

_DEFAULTS = {
    "api": {"cors_allow_origin": "*", "root_access": "on"},
    "region": {"name": ""},
    "site": {"region": ""},
    "storage_class": {"standard": ""},
    "compression": {"enable": "off"},
}
"""The default values of MinIO's settings that affect clients, by subsystem. The other settings of these subsystems only
tune MinIO."""

_ADDRESS_SETTINGS = (
    *("endpoint", "endpoints", "url", "config_url", "server_addr", "address", "nsqd_address", "broker", "brokers"),
    *("connection_string", "dsn_string"),
)
"""The names of the settings that contain the address of an external service. A subsystem that calls such a service is
active only if one of them is set."""


class BucketSettings(NamedTuple):
    """The settings of one MinIO bucket. `documents` contains the settings that are set, by S3 query parameter.
    `unknown` lists the fields that were not recognized."""

    documents: dict[str, bytes]
    unknown: tuple[str, ...] = ()


class _Setting(msgspec.Struct):
    key: str
    value: str


class _Decommission(msgspec.Struct):
    is_complete: bool = msgspec.field(name="cmp", default=False)


class _Pool(msgspec.Struct):
    folders: str = msgspec.field(name="cl")
    removal: _Decommission | None = msgspec.field(name="dec", default=None)


class _Pools(msgspec.Struct):
    pools: list[_Pool] = msgspec.field(name="pls")


def parse_bucket_settings(read: Callable[[str], bytes | None]) -> BucketSettings:
    """Parse the settings of a bucket. `read` returns the content of one of MinIO's files for that bucket, or None if
    the file does not exist."""
    if (raw := read(".metadata.bin")) is None:
        return BucketSettings({name: found for name, (_, file) in _SETTING_LOCATIONS.items() if (found := read(file))})
    with _translate_parse_errors(".metadata.bin"):
        fields = _decode_msgpack_file(raw, dict[str, Any])
        stored = {name: found for name, (field, _) in _SETTING_LOCATIONS.items() if (found := fields.pop(field, None))}
        documents = (_LEGACY_LOCK_DOCUMENTS if fields.get("LockEnabled") else {}) | msgspec.convert(
            stored, dict[str, bytes]
        )
    unknown = tuple(name[:80] for name, value in fields.items() if value and not _IGNORED_FIELDS.fullmatch(name))
    return BucketSettings(documents, unknown)


def parse_active_pools(raw: bytes) -> list[str]:
    """Return the pools in `pool.bin` that are not decommissioned, as they were written on MinIO's command line."""
    with _translate_parse_errors("pool.bin"):
        return [
            pool.folders
            for pool in _decode_msgpack_file(raw, _Pools).pools
            if not (pool.removal and pool.removal.is_complete)
        ]


def parse_config_as_variables(raw: bytes) -> dict[str, str]:
    """Return the active settings in `config.json`, converted to MinIO's environment variables."""
    with _translate_parse_errors("config.json"):
        config = msgspec.json.decode(raw, type=dict[str, dict[str, list[_Setting] | None] | None])
    return {
        f"MINIO_{subsystem}_{name}".upper() + ("" if target == "_" else f"_{target}"): value
        for subsystem, targets in config.items()
        for target, settings in (targets or {}).items()
        for name, value in _active_settings(
            subsystem, {one.key: one.value for one in settings or () if one.value}
        ).items()
    }


def _active_settings(subsystem: str, values: dict[str, str]) -> dict[str, str]:
    if defaults := _DEFAULTS.get(subsystem):
        return {name: value for name, value in values.items() if value != defaults.get(name, value)}
    if values.get("enable") == "off" or values.keys().isdisjoint(_ADDRESS_SETTINGS):
        return {}
    return {"enable": "on"} | {name: value for name, value in values.items() if value not in ("off", "0", "0s")}


def _decode_msgpack_file[T](raw: bytes, shape: type[T]) -> T:
    if raw[:4] != b"\1\0\1\0":
        raise ValueError(f"unexpected file header {raw[:4].hex()}")
    return msgspec.msgpack.decode(raw[4:], type=shape)


@contextlib.contextmanager
def _translate_parse_errors(name: str) -> Iterator[None]:
    try:
        yield
    except (*UNDECODABLE, ValueError, TypeError, OverflowError) as error:
        raise Corrupt("Unreadable", f"MinIO's {name} has an unknown format: {str(error)[:200]}") from None
