"""The setup steps that `trilith server` runs as soon as its cluster accepts writes
(`api.host.foreground.StartupStep`)."""

import json
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from urllib.parse import quote

from api.client.endpoint import local_root_connection_settings
from api.client.http import Client
from api.client.paths import bucket_path
from api.client.terminal import print_message
from api.migration.minio.server.buckets import make_bucket
from api.operator.minio.config.targets import TargetFields
from cluster.config import Config
from cluster.errors import Refused, suppress_refused
from cluster.identity import read_credentials
from cluster.local.endpoints import Endpoints
lazy from api.client.listings import list_buckets
lazy from api.core.kms.names import CLUSTER_KEY_BACKUP_ADVICE


def check_root_key_is_unique(config: Config, endpoints: Endpoints) -> None:
    """Check that root's access key is not also the access key of a user. Raises Refused (KeyExists) if it is, because
    root would shadow that key."""
    root = read_credentials(config.path(config.identity.credentials))
    after: str | None = "" if root.account else None
    with Client(local_root_connection_settings(config, endpoints.operator)) as client:
        while after is not None:
            page = json.loads(client.call("GET", "/users", query={"after": after}).body())
            for user in page["users"]:
                if root.access_key in user["access_keys"]:
                    cause = (
                        f"the root user cannot be named {root.access_key!r}, because that is an access key of the "
                        f"user {user['name']!r}"
                    )
                    advice = (
                        "Start with a different MINIO_ROOT_USER. If you need this name, "
                        "remove that access key and then restart"
                    )
                    raise Refused("KeyExists", f"{cause}. {advice}")
            after = page.get("next")


def store_notification_targets(targets: dict[str, TargetFields], config: Config, endpoints: Endpoints) -> None:
    """Create the notification targets, or update them if they exist. Raises TrilithError if a request fails."""
    with Client(local_root_connection_settings(config, endpoints.operator)) as client:
        for name, target in targets.items():
            try:
                with suppress_refused("NoSuchTarget"):
                    client.send_json("PUT", f"/targets/{quote(name, safe='')}", target).body()
                    continue
                client.send_json("POST", "/targets", target | {"name": name}).body()
            except Refused as error:
                message = f"the MINIO_NOTIFY_ variables of {name} cannot be applied: {error.message}"
                raise Refused(error.code, message) from error


def make_buckets(modes: dict[str, str], folders: Sequence[Path], config: Config, endpoints: Endpoints) -> None:
    """Create the buckets in `modes`, and a bucket for each of the empty `folders`. The folders are then removed, so
    that a deleted bucket is not recreated at the next start."""
    with Client(local_root_connection_settings(config, endpoints.object)) as client:
        for name, mode in ({folder.name: "none" for folder in folders} | modes).items():
            if make_bucket(client, name, mode):
                print_message(f"created the bucket {name}")
    for folder in {*folders} - {config.path(config.audit.directory)}:
        with suppress(OSError):  # a mount point cannot be removed
            folder.rmdir()


def create_kms_key_like_minio(name: str, config: Config, endpoints: Endpoints) -> None:
    """Create an encryption key with the name in MINIO_KMS_SECRET_KEY. Every user may use it, as in MinIO."""
    try:
        with (
            Client(local_root_connection_settings(config, endpoints.operator)) as client,
            suppress_refused("NamedKeyExists"),
        ):
            client.send_json("POST", "/kms", {"name": name, "users": ["*"]}).body()
    except Refused as error:  # the name is invalid in Trilith
        print_message(f"warning: the encryption key named in MINIO_KMS_SECRET_KEY was not created: {error.message}")


def enable_default_encryption(config: Config, endpoints: Endpoints) -> None:
    """Enable default encryption on the existing buckets too, as MINIO_KMS_AUTO_ENCRYPTION does in MinIO."""
    with Client(local_root_connection_settings(config, endpoints.object)) as client:
        for name in [bucket.name for bucket in list_buckets(client) if not bucket.encrypted]:
            with suppress_refused("NoSuchBucket"):
                current = json.loads(client.call("GET", path := f"{bucket_path(name)}/encryption").body())
                client.send_json("PUT", path, current | {"mode": current["mode"] or "SSE-S3"}).body()
                print_message(f"warning: {CLUSTER_KEY_BACKUP_ADVICE}\nthe bucket {name} now encrypts new objects")
