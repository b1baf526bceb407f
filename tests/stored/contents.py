"""Reads all that a running cluster stores, as its clients see it: objects, uploads, settings and IAM entities.

`contents-2.json` is what the program of commit bb3c8c7 returned for `cluster-2.tar.xz`; `make.py` has the commands.
"""

import hashlib
import json
import sys
from typing import Any

from botocore.exceptions import ClientError

from tests.stored.make import Cluster, client

_SETTINGS = (
    "get_bucket_acl",
    "get_bucket_cors",
    "get_bucket_location",
    "get_bucket_ownership_controls",
    "get_bucket_policy",
    "get_bucket_request_payment",
    "get_bucket_tagging",
    "get_bucket_versioning",
    "get_public_access_block",
)


def read_contents(folder: str) -> dict[str, Any]:
    """The response to each call that reads something, by the call and its arguments. Uses only the root key."""
    calls = _Calls()
    s3 = client(folder, "s3")
    for bucket in calls(s3.list_buckets)["Buckets"]:
        _read_bucket(calls, s3, bucket["Name"])
        target = f"/buckets/{bucket['Name']}/copies"
        calls.responses[f"GET {target}"] = json.loads(Cluster(folder).native("GET", target))
    _read_entities(calls, client(folder, "iam"))
    return json.loads(json.dumps(calls.responses, default=lambda time: time.timestamp()))


class _Calls:
    """Makes calls of botocore and keeps their responses. A body is kept as its SHA-256, an error as its code."""

    def __init__(self) -> None:
        self.responses: dict[str, Any] = {}

    def __call__(self, method: Any, **arguments: str) -> Any:
        try:
            response = {name: value for name, value in method(**arguments).items() if name != "ResponseMetadata"}
        except ClientError as error:
            response = {"error": error.response["Error"]["Code"]}
        if "Body" in response:
            response["Body"] = hashlib.sha256(response["Body"].read()).hexdigest()
        self.responses[" ".join([method.__name__, *arguments.values()])] = response
        return response


def _read_bucket(calls: _Calls, s3: Any, bucket: str) -> None:
    for setting in _SETTINGS:
        calls(getattr(s3, setting), Bucket=bucket)
    for version in calls(s3.list_object_versions, Bucket=bucket).get("Versions", ()):
        for method in (s3.get_object, s3.get_object_acl, s3.get_object_tagging):
            calls(method, Bucket=bucket, Key=version["Key"], VersionId=version["VersionId"])
    for upload in calls(s3.list_multipart_uploads, Bucket=bucket).get("Uploads", ()):
        calls(s3.list_parts, Bucket=bucket, Key=upload["Key"], UploadId=upload["UploadId"])


def _read_entities(calls: _Calls, iam: Any) -> None:
    for kind in ("user", "group", "role"):
        name = f"{kind.title()}Name"
        for entity in calls(getattr(iam, f"list_{kind}s"))[f"{kind.title()}s"]:
            named = {name: entity[name]}
            calls(getattr(iam, f"get_{kind}"), **named)
            calls(getattr(iam, f"list_attached_{kind}_policies"), **named)
            for inline in calls(getattr(iam, f"list_{kind}_policies"), **named)["PolicyNames"]:
                calls(getattr(iam, f"get_{kind}_policy"), **named, PolicyName=inline)
            if kind == "user":
                calls(iam.list_access_keys, **named)
    for policy in calls(iam.list_policies, Scope="Local")["Policies"]:
        calls(iam.get_policy, PolicyArn=policy["Arn"])
        for version in calls(iam.list_policy_versions, PolicyArn=policy["Arn"])["Versions"]:
            calls(iam.get_policy_version, PolicyArn=policy["Arn"], VersionId=version["VersionId"])


if __name__ == "__main__":
    lines = [f" {json.dumps(call)}: {json.dumps(response)}" for call, response in read_contents(sys.argv[1]).items()]
    sys.stdout.write("{\n" + ",\n".join(lines) + "\n}\n")
