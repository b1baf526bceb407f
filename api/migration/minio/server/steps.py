"""The setup steps that `trilith server` runs as soon as its cluster accepts writes
(`api.host.foreground.StartupStep`)."""

import json
from collections.abc import Collection, Sequence
from contextlib import suppress
from pathlib import Path
from urllib.parse import quote

from api.client.endpoint import local_root_connection_settings
from api.client.terminal import print_message
from api.migration.minio.server.buckets import ANONYMOUS_MODES, change_anonymous_mode, make_bucket
from api.migration.minio.server.effects import read_effects, record_effects
from api.operator.minio.config.stored import read_stored_variables
from api.operator.minio.config.targets import TargetFields, targets_from_variables
from api.operator.minio.config.variables import MinioVariables
from cluster.config import Config
from cluster.errors import Refused, suppress_refused
from cluster.identity import read_credentials
from cluster.local.endpoints import Endpoints
from trilith._client.http import HttpClient
from trilith._client.paths import bucket_path
lazy from api.core.kms.names import CLUSTER_KEY_BACKUP_ADVICE
lazy from trilith._client.listings import list_buckets


def check_root_key_is_unique(config: Config, endpoints: Endpoints) -> None:
    """Check that root's access key is not also the access key of a user. Raises Refused (KeyExists) if it is, because
    root would shadow that key."""
    root = read_credentials(config.path(config.identity.credentials))
    after: str | None = "" if root.account else None
    with HttpClient(local_root_connection_settings(config, endpoints.operator)) as client:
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
    with HttpClient(local_root_connection_settings(config, endpoints.operator)) as client:
        for name, target in targets.items():
            try:
                with suppress_refused("NoSuchTarget"):
                    client.send_json("PUT", f"/targets/{quote(name, safe='')}", target).body()
                    continue
                client.send_json("POST", "/targets", target | {"name": name}).body()
            except Refused as error:
                message = f"the MINIO_NOTIFY_ variables of {name} cannot be applied: {error.message}"
                raise Refused(error.code, message) from error


def remove_targets_without_variables(targets: Collection[str], config: Config, endpoints: Endpoints) -> None:
    """Remove the targets that the variables of an earlier start have created, except for `targets` and those of
    `mc admin config`. Raises Refused (TargetInUse) if a bucket still sends events to one."""
    gone = {*read_effects(config).targets} - {*targets}
    for name in gone - targets_from_variables(MinioVariables(read_stored_variables(config))).keys() if gone else ():
        try:
            with HttpClient(local_root_connection_settings(config, endpoints.operator)) as client:
                client.call("DELETE", f"/targets/{quote(name, safe='')}").body()
        except Refused as error:
            if error.code == "TargetInUse":
                raise Refused(
                    error.code,
                    f"the MINIO_NOTIFY_ variables of {name} are gone, but buckets still send events there. Start with "
                    f"those variables, run `trilith target remove {name} --force`, and then start without them",
                ) from error
            if error.code != "NoSuchTarget":
                raise
    record_effects(config, targets=tuple(sorted(targets)))


def make_buckets(modes: dict[str, str], folders: Sequence[Path], config: Config, endpoints: Endpoints) -> None:
    """Create the buckets in `modes`, and a bucket for each of the empty `folders`. The folders are then removed, so
    that a deleted bucket is not recreated at the next start.

    A bucket that `modes` has opened at an earlier start follows a change of its mode.
    """
    opened = read_effects(config).modes
    with HttpClient(local_root_connection_settings(config, endpoints.object)) as client:
        for name, mode in ({folder.name: "none" for folder in folders} | modes).items():
            if make_bucket(client, name, mode):
                print_message(f"created the bucket {name}")
                opened.pop(name, None)
        for name, before in opened.items():
            if (mode := modes.get(name, "none")) != before and change_anonymous_mode(client, name, before, mode):
                print_message(f"the anonymous access to {name} is now {mode}, as in MINIO_DEFAULT_BUCKETS")
    known = {*opened, *(name for name, mode in modes.items() if ANONYMOUS_MODES[mode])}
    record_effects(config, modes={name: modes.get(name, "none") for name in sorted(known)})
    for folder in {*folders} - {config.path(config.audit.directory)}:
        with suppress(OSError):  # a mount point cannot be removed
            folder.rmdir()


def create_kms_key_like_minio(name: str, config: Config, endpoints: Endpoints) -> None:
    """Create an encryption key with the name in MINIO_KMS_SECRET_KEY. Every user may use it, as in MinIO."""
    try:
        with (
            HttpClient(local_root_connection_settings(config, endpoints.operator)) as client,
            suppress_refused("NamedKeyExists"),
        ):
            client.send_json("POST", "/kms", {"name": name, "users": ["*"]}).body()
    except Refused as error:  # the name is invalid in Trilith
        print_message(f"warning: the encryption key named in MINIO_KMS_SECRET_KEY was not created: {error.message}")


def enable_default_encryption(config: Config, endpoints: Endpoints) -> None:
    """Enable default encryption on the existing buckets too, as MINIO_KMS_AUTO_ENCRYPTION does in MinIO."""
    with HttpClient(local_root_connection_settings(config, endpoints.object)) as client:
        for name in [bucket.name for bucket in list_buckets(client) if not bucket.encrypted]:
            with suppress_refused("NoSuchBucket"):
                current = json.loads(client.call("GET", path := f"{bucket_path(name)}/encryption").body())
                client.send_json("PUT", path, current | {"mode": current["mode"] or "SSE-S3"}).body()
                print_message(f"warning: {CLUSTER_KEY_BACKUP_ADVICE}\nthe bucket {name} now encrypts new objects")
