"""The buckets that `trilith server` creates at its start."""

from api.client.http import Client
from api.client.paths import bucket_path
from api.minio_config.variables import Variables
from api.operations.names import check_bucket
from cluster.errors import Refused, suppress_refused

_ON_BUCKET = {
    "download": ("GetBucketLocation", "ListBucket"),
    "upload": ("GetBucketLocation", "ListBucketMultipartUploads"),
}
_ON_OBJECTS = {
    "download": ("GetObject",),
    "upload": ("AbortMultipartUpload", "DeleteObject", "ListMultipartUploadParts", "PutObject"),
}
_MODES = {"none": (), "private": (), "download": ("download",), "upload": ("upload",), "public": ("download", "upload")}
"""What everybody may do after `mc anonymous set MODE`."""


def default_buckets(variables: Variables) -> dict[str, str]:
    """The mode of each bucket in MINIO_DEFAULT_BUCKETS. Raises Refused (BadConfig, InvalidBucketName)."""
    found = {}
    for item in variables.items("DEFAULT_BUCKETS", ",; "):
        name, _, mode = item.partition(":")
        if mode and mode not in _MODES:
            raise Refused("BadConfig", f"MINIO_DEFAULT_BUCKETS has {item!r}; the modes are {', '.join(_MODES)}")
        found[check_bucket(name)] = mode or "none"
    return found


def make_bucket(client: Client, name: str, mode: str) -> bool:
    """Create a bucket, and return whether it is new. An existing bucket keeps its policy. Raises TrilithError."""
    with suppress_refused("NoSuchBucket"):
        client.call("GET", bucket_path(name)).body()
        return False
    client.call("PUT", bucket_path(name)).body()
    if rights := _MODES[mode]:
        statements = [
            {
                "Effect": "Allow",
                "Principal": {"AWS": ["*"]},
                "Action": sorted({f"s3:{action}" for right in rights for action in actions[right]}),
                "Resource": [f"arn:aws:s3:::{resource}"],
            }
            for actions, resource in ((_ON_BUCKET, name), (_ON_OBJECTS, f"{name}/*"))
        ]
        client.send_json(
            "PUT", f"{bucket_path(name)}/policy", {"Version": "2012-10-17", "Statement": statements}
        ).body()
    return True
