"""What `trilith server` creates as soon as its cluster takes writes (`api.host.foreground.Step`)."""

import json
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from urllib.parse import quote

from api.client.endpoint import local
from api.client.http import Client
from api.client.paths import bucket_path
from api.client.terminal import say
from api.migration.minio.server.buckets import make_bucket
from api.operator.minio.config.targets import Target
from cluster.config import Config
from cluster.errors import Refused, suppress_refused
from cluster.identity import read_credentials
from cluster.local.endpoints import Endpoints


def refuse_taken_root_key(config: Config, endpoints: Endpoints) -> None:
    """Raises Refused (KeyExists) if root has been renamed to the access key of a user, because root would hide that
    key."""
    root = read_credentials(config.path(config.identity.credentials))
    after: str | None = "" if root.account else None
    with Client(local(config, endpoints.operator)) as client:
        while after is not None:
            page = json.loads(client.call("GET", "/users", query={"after": after}).body())
            for user in page["users"]:
                if root.access_key in user["access_keys"]:
                    cause = f"the root user cannot be {root.access_key!r}, an access key of the user {user['name']!r}"
                    advice = "Start with another MINIO_ROOT_USER; to use this name, then remove that key first"
                    raise Refused("KeyExists", f"{cause}. {advice}")
            after = page.get("next")


def store_targets(targets: dict[str, Target], config: Config, endpoints: Endpoints) -> None:
    """Add the targets, or change them if they exist. Raises TrilithError."""
    with Client(local(config, endpoints.operator)) as client:
        for name, target in targets.items():
            try:
                with suppress_refused("NoSuchTarget"):
                    client.send_json("PUT", f"/targets/{quote(name, safe='')}", target).body()
                    continue
                client.send_json("POST", "/targets", target | {"name": name}).body()
            except Refused as error:
                message = f"the MINIO_NOTIFY_ variables of {name}: {error.message}"
                if error.code != "LevelTooLow":  # the level of an upgraded server rises only after its start
                    raise Refused(error.code, message) from error
                say(f"warning: {message}")


def make_buckets(modes: dict[str, str], folders: Sequence[Path], config: Config, endpoints: Endpoints) -> None:
    """Create the buckets in `modes`, and one for each of the empty `folders`. Those folders are then removed, so that a
    deleted bucket does not return at the next start."""
    with Client(local(config, endpoints.object)) as client:
        for name, mode in ({folder.name: "none" for folder in folders} | modes).items():
            if make_bucket(client, name, mode):
                say(f"made the bucket {name}")
    for folder in {*folders} - {config.path(config.audit.directory)}:
        with suppress(OSError):  # a mount point
            folder.rmdir()


def add_named_key(name: str, config: Config, endpoints: Endpoints) -> None:
    """Create a key with the name in MINIO_KMS_SECRET_KEY, which every user may use, as in MinIO."""
    try:
        with Client(local(config, endpoints.operator)) as client, suppress_refused("NamedKeyExists"):
            client.send_json("POST", "/kms", {"name": name, "users": ["*"]}).body()
    except Refused as error:  # the name is not valid here, or the cluster's level is too low
        say(f"warning: the key of MINIO_KMS_SECRET_KEY was not created: {error.message}")
    if config.path(config.identity.cluster_key).is_relative_to(config.base):
        say(
            f"warning: MINIO_KMS_SECRET_KEY only names a key. Whoever has a drive can decrypt it with "
            f"{config.shown(config.identity.cluster_key)}; move that file away, and name it as identity.cluster_key"
        )


def encrypt_buckets(config: Config, endpoints: Endpoints) -> None:
    """Let the existing buckets encrypt their new objects too, as MINIO_KMS_AUTO_ENCRYPTION does in MinIO."""
    from api.client.listings import buckets  # other servers would keep these modules in memory
    from api.core.kms.names import KEEP_CLUSTER_KEY

    with Client(local(config, endpoints.object)) as client:
        for name in [bucket.name for bucket in buckets(client) if not bucket.encrypted]:
            with suppress_refused("NoSuchBucket"):
                present = json.loads(client.call("GET", path := f"{bucket_path(name)}/encryption").body())
                client.send_json("PUT", path, present | {"mode": present["mode"] or "SSE-S3"}).body()
                say(f"warning: {KEEP_CLUSTER_KEY}\nthe bucket {name} encrypts its new objects")
