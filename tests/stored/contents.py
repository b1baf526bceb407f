"""Reads all that a running cluster stores, as its clients see it: objects, uploads, settings and IAM entities.

`contents-N.json` is what the program of a release returned for `cluster-N.tar.xz`; `make.py` has the commands.
"""

import hashlib
import json
import sys
from typing import Any

from botocore.exceptions import ClientError

from tests.stored.make import CUSTOMER_KEY, Cluster, client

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

_RESOURCES_OF_LEVEL_3 = {
    "object": (
        "/buckets/classes/lifecycle",
        "/buckets/encrypted/encryption",
        "/buckets/locked/lock",
        "/buckets/notifying/changes?since=start&wait=0",
        "/buckets/preserved/diff?from=monday",
        "/buckets/preserved/jobs",
        "/buckets/renaming/jobs",
        "/buckets/site/caching",
        "/buckets/site/quota",
        "/buckets/site/website",
    ),
    "operator": ("/edges", "/kms", "/notifications/notifying", "/users/ann/quota"),
}

_RESOURCES_OF_LEVEL_4 = {
    "object": ("/buckets/compressed/compression", "/buckets/compressed/inventories", "/buckets/reports/limits"),
    "operator": ("/users/ann/limits",),
}

_RESOURCES_OF_LEVEL_5 = {
    "object": ("/buckets/originals/changes?since=start&wait=0", "/buckets/originals/versions"),
    "operator": ("/declaration",),
}

_RESOURCES_OF_LEVEL_6 = {"object": ("/buckets/linked/access", "/buckets/linked/links")}

_CHANGED_BY_STEWARD = ("renaming", "renamed", "expiring")
"""Buckets with an unfinished job or lifecycle scan. The tests that finish this work read their objects."""


def read_contents(folder: str, level: int = 2) -> dict[str, Any]:
    """The response to each call that reads something, by the call and its arguments. Uses only the root key."""
    calls = _Calls()
    s3 = client(folder, "s3")
    for bucket in calls(s3.list_buckets)["Buckets"]:
        if bucket["Name"] not in _CHANGED_BY_STEWARD:
            _read_bucket(calls, s3, bucket["Name"])
        target = f"/buckets/{bucket['Name']}/copies"
        calls.responses[f"GET {target}"] = json.loads(Cluster(folder).native("GET", target))
    _read_entities(calls, client(folder, "iam"))
    if level >= 3:
        _read_level_3(calls, s3, folder)
    if level >= 4:
        _read_resources(calls, folder, _RESOURCES_OF_LEVEL_4)
    if level >= 5:
        _read_resources(calls, folder, _RESOURCES_OF_LEVEL_5)
        _read_versions(calls, s3, Cluster(folder).json("GET", "/buckets/originals/alias?at=monday")["alias"])
    if level >= 6:
        _read_resources(calls, folder, _RESOURCES_OF_LEVEL_6)
    return calls.as_json()


def read_by_s3(s3: Any, iam: Any) -> dict[str, Any]:
    """The part of the contents that these two botocore clients can read. The first release has no IAM API."""
    calls = _Calls()
    for bucket in calls(s3.list_buckets)["Buckets"]:
        _read_bucket(calls, s3, bucket["Name"])
    if iam is not None:
        _read_entities(calls, iam)
    return calls.as_json()


class _Calls:
    """Makes calls of botocore and keeps their responses. A body is kept as its SHA-256, an error as its code."""

    def __init__(self) -> None:
        self.responses: dict[str, Any] = {}

    def __call__(self, method: Any, **arguments: str) -> Any:
        try:
            response = {name: value for name, value in method(**arguments).items() if name != "ResponseMetadata"}
        except ClientError as error:
            response = {"error": error.response["Error"]["Code"]}
        if response.get("NextKeyMarker") == "":  # releases up to level 5 leave out the empty markers of a last page
            response = {name: value for name, value in response.items() if value or not name.startswith("Next")}
        if "Body" in response:
            response["Body"] = hashlib.sha256(response["Body"].read()).hexdigest()
        self.responses[" ".join([method.__name__, *arguments.values()])] = response
        return response

    def as_json(self) -> dict[str, Any]:
        return json.loads(json.dumps(self.responses, default=lambda time: time.timestamp()))


def _read_resources(calls: _Calls, folder: str, resources: dict[str, tuple[str, ...]]) -> None:
    for port, targets in resources.items():
        calls.responses |= {f"GET {target}": Cluster(folder, port).json("GET", target) for target in targets}


def _read_bucket(calls: _Calls, s3: Any, bucket: str) -> None:
    for setting in _SETTINGS:
        calls(getattr(s3, setting), Bucket=bucket)
    _read_versions(calls, s3, bucket)
    for upload in calls(s3.list_multipart_uploads, Bucket=bucket).get("Uploads", ()):
        calls(s3.list_parts, Bucket=bucket, Key=upload["Key"], UploadId=upload["UploadId"])


def _read_versions(calls: _Calls, s3: Any, bucket: str) -> None:
    for version in calls(s3.list_object_versions, Bucket=bucket).get("Versions", ()):
        named = {"Bucket": bucket, "Key": version["Key"], "VersionId": version["VersionId"]}
        calls(s3.get_object, **named, **(CUSTOMER_KEY if version["Key"].startswith("sse-c") else {}))
        calls(s3.get_object_acl, **named)
        calls(s3.get_object_tagging, **named)


def _read_level_3(calls: _Calls, s3: Any, folder: str) -> None:
    """The settings that `make_3` writes, and the bucket `preserved` at a snapshot and at a moment of its history."""
    _read_resources(calls, folder, _RESOURCES_OF_LEVEL_3)
    calls(s3.get_bucket_replication, Bucket="replicating")
    calls(client(folder, "iam").list_instance_profiles)
    rest = Cluster(folder).json
    for at in ("monday", rest("GET", "/buckets/preserved/objects/moment?metadata=true")["created"]):
        _read_versions(calls, s3, rest("GET", f"/buckets/preserved/alias?at={at}")["alias"])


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


def formatted(contents: dict[str, Any]) -> str:
    """JSON with one line for each call."""
    lines = [f" {json.dumps(call)}: {json.dumps(response)}" for call, response in contents.items()]
    return "{\n" + ",\n".join(lines) + "\n}\n"


if __name__ == "__main__":
    sys.stdout.write(formatted(read_contents(sys.argv[1])))
