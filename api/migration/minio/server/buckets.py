"""Creates the buckets that `trilith server` is asked to create at startup, and sets their anonymous access."""

import json
from typing import Any

from api.core.operations.names import check_bucket_name
from api.operator.minio.config.variables import MinioVariables
from cluster.errors import Refused, suppress_refused
from trilith._client.http import HttpClient
from trilith._client.paths import bucket_path

type Statement = dict[str, Any]

_BUCKET_ACTIONS = {
    "download": ("GetBucketLocation", "ListBucket"),
    "upload": ("GetBucketLocation", "ListBucketMultipartUploads"),
}
_OBJECT_ACTIONS = {
    "download": ("GetObject",),
    "upload": ("AbortMultipartUpload", "DeleteObject", "ListMultipartUploadParts", "PutObject"),
}
ANONYMOUS_MODES = {
    "none": (),
    "private": (),
    "download": ("download",),
    "upload": ("upload",),
    "public": ("download", "upload"),
}
"""The kinds of anonymous access that each mode of `mc anonymous set MODE` grants."""


def default_buckets(variables: MinioVariables) -> dict[str, str]:
    """Return the anonymous access mode of each bucket in MINIO_DEFAULT_BUCKETS. Raises Refused (BadConfig) for an
    unknown mode, and Refused (InvalidBucketName) for an invalid name."""
    found = {}
    for item in variables.get_list("DEFAULT_BUCKETS", ",; "):
        name, _, mode = item.partition(":")
        if mode and mode not in ANONYMOUS_MODES:
            raise Refused(
                "BadConfig",
                f"MINIO_DEFAULT_BUCKETS has an unknown mode in {item!r}; the valid modes are "
                f"{', '.join(ANONYMOUS_MODES)}",
            )
        found[check_bucket_name(name, like_minio=True)] = mode or "none"
    return found


def make_bucket(client: HttpClient, name: str, mode: str) -> bool:
    """Create a bucket with an anonymous access mode, and return whether it is new. An existing bucket keeps its policy.
    Raises TrilithError if a request fails."""
    with suppress_refused("NoSuchBucket"):
        client.call("GET", bucket_path(name)).body()
        return False
    client.call("PUT", bucket_path(name)).body()
    if statements := _anonymous_mode_statements(name, mode):
        client.send_json(
            "PUT", f"{bucket_path(name)}/policy", {"Version": "2012-10-17", "Statement": statements}
        ).body()
    return True


def change_anonymous_mode(client: HttpClient, name: str, before: str, after: str) -> bool:
    """Replace a bucket's anonymous access mode, and return whether its policy still had the mode `before`. Raises
    TrilithError if a request fails."""
    path, policy = f"{bucket_path(name)}/policy", dict[str, Any](Version="2012-10-17", Statement=[])
    try:
        policy = json.loads(client.call("GET", path).body())
    except Refused as error:
        if error.code == "NoSuchBucket":
            return False
        if error.code != "NoSuchBucketPolicy":
            raise
    found = [policy["Statement"]] if isinstance(policy["Statement"], dict) else policy["Statement"]
    old = _anonymous_mode_statements(name, before)
    if old and not any(one in found for one in old):
        return False
    if statements := [one for one in found if one not in old] + _anonymous_mode_statements(name, after):
        client.send_json("PUT", path, policy | {"Statement": statements}).body()
    elif found:
        client.call("DELETE", path).body()
    return True


def _anonymous_mode_statements(bucket: str, mode: str) -> list[Statement]:
    """Return the policy statements that `mc anonymous set MODE BUCKET` writes."""
    return [
        {
            "Effect": "Allow",
            "Principal": {"AWS": ["*"]},
            "Action": sorted({f"s3:{action}" for access in ANONYMOUS_MODES[mode] for action in actions[access]}),
            "Resource": [f"arn:aws:s3:::{resource}"],
        }
        for actions, resource in ((_BUCKET_ACTIONS, bucket), (_OBJECT_ACTIONS, f"{bucket}/*"))
        if ANONYMOUS_MODES[mode]
    ]
