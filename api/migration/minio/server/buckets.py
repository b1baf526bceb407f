"""Creates the buckets that `trilith server` is asked to create at startup, and sets their anonymous access."""

import json
from fnmatch import fnmatchcase
from typing import Any

from api.client.http import Client
from api.client.paths import bucket_path
from api.core.operations.names import check_bucket_name
from api.operator.minio.config.variables import MinioVariables
from cluster.errors import Refused, suppress_refused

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


def make_bucket(client: Client, name: str, mode: str) -> bool:
    """Create a bucket with an anonymous access mode, and return whether it is new. An existing bucket keeps its policy.
    Raises TrilithError if a request fails."""
    with suppress_refused("NoSuchBucket"):
        client.call("GET", bucket_path(name)).body()
        return False
    client.call("PUT", bucket_path(name)).body()
    if statements := apply_anonymous_mode([], name, "", mode):
        client.send_json(
            "PUT", f"{bucket_path(name)}/policy", {"Version": "2012-10-17", "Statement": statements}
        ).body()
    return True


def change_anonymous_mode(client: Client, name: str, before: str, after: str) -> bool:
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
    old = _anonymous_mode_statements(name, "", before)
    if old and not any(one in found for one in old):
        return False
    if statements := [one for one in found if one not in old] + _anonymous_mode_statements(name, "", after):
        client.send_json("PUT", path, policy | {"Statement": statements}).body()
    elif found:
        client.call("DELETE", path).body()
    return True


def apply_anonymous_mode(statements: list[Statement], bucket: str, prefix: str, mode: str) -> list[Statement]:
    """Return the statements that a bucket policy has after `mc anonymous set MODE BUCKET/PREFIX`. Does no I/O.

    Raises Refused (InvalidArgument) if another statement of the policy makes the prefix more public than the mode
    allows.
    """
    previous = [one for each in ANONYMOUS_MODES for one in _anonymous_mode_statements(bucket, prefix, each)]
    kept = [one for one in statements if {name: one[name] for name in one.keys() - {"Sid"}} not in previous]
    for one in kept:
        is_public = one.get("Effect") == "Allow" and one.get("Principal", "*") in ("*", {"AWS": "*"}, {"AWS": ["*"]})
        resources = one.get("Resource", "*")
        for resource in [resources] if isinstance(resources, str) else resources:
            if is_public and mode != "public" and fnmatchcase(f"arn:aws:s3:::{bucket}/{prefix}*", resource):
                message = (
                    f"the policy of {bucket} has another statement that makes {resource} public; "
                    "replace the policy with `mc anonymous set-json`"
                )
                raise Refused("InvalidArgument", message)
    return kept + _anonymous_mode_statements(bucket, prefix, mode)


def _anonymous_mode_statements(bucket: str, prefix: str, mode: str) -> list[Statement]:
    statements: list[Statement] = [
        {
            "Effect": "Allow",
            "Principal": {"AWS": ["*"]},
            "Action": sorted({f"s3:{action}" for access in ANONYMOUS_MODES[mode] for action in actions[access]}),
            "Resource": [f"arn:aws:s3:::{resource}"],
        }
        for actions, resource in ((_BUCKET_ACTIONS, bucket), (_OBJECT_ACTIONS, f"{bucket}/{prefix}*"))
    ]
    if prefix:
        listing = ["s3:ListBucket"] if "download" in ANONYMOUS_MODES[mode] else []
        statements[0] |= {"Action": listing, "Condition": {"StringEquals": {"s3:prefix": [prefix]}}}
    return [one for one in statements if one["Action"]]
