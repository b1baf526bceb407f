"""`aws s3` and `aws s3api` of the AWS CLI: the current version 1, and version 2 of Debian 12."""

import base64
import hashlib
import json
import urllib.error
import urllib.request
from pathlib import Path
from typing import Any

import pytest

from tests.clients.aws_command import Aws, aws
from tests.clients.environments import debian
from tests.clients.files import TREE, files_of, plant
from tests.clients.programs import Programs
from tests.clients.scenarios.steps import MIB, content, new_name

__all__ = ["aws"]  # a fixture


pytestmark = pytest.mark.clients

ALGORITHMS = ("CRC32", "CRC32C", "CRC64NVME", "SHA1", "SHA256")


@pytest.fixture
def old_aws(programs: Programs) -> Aws:
    """Debian's version."""
    return Aws(programs, debian("awscli", "/usr/bin/aws"))


def check_s3(aws: Aws) -> None:
    """Files and folders are uploaded, listed, copied, moved, downloaded unchanged, and removed."""
    name, source, target = aws.bucket("files"), plant(aws.folder / "source"), aws.folder / "target"
    assert name in aws.s3("ls")
    assert aws.s3("sync", source, f"s3://{name}/in").count("upload: ") == len(TREE)
    assert aws.s3("sync", source, f"s3://{name}/in") == ""
    listed = aws.s3("ls", f"s3://{name}/in/", "--recursive", "--summarize")
    assert f"Total Objects: {len(TREE)}" in listed
    assert all(f"{size} in/{key}\n" in listed for key, size in TREE.items()), listed
    assert "PRE folder/" in aws.s3("ls", f"s3://{name}/in/")
    aws.s3("sync", f"s3://{name}/in", f"s3://{name}/copied")
    aws.s3("mv", f"s3://{name}/copied/empty", f"s3://{name}/copied/moved")
    aws.s3("sync", f"s3://{name}/copied", target)
    (target / "moved").rename(target / "empty")
    assert files_of(target) == files_of(source)
    aws.s3("rm", f"s3://{name}/in/a.txt")
    aws.s3("sync", f"s3://{name}/in", target, "--delete")
    assert sorted(files_of(target)) == sorted(set(TREE) - {"a.txt"})
    aws.s3("cp", f"s3://{name}/in/none", target, refused="404")
    aws.s3("rb", f"s3://{name}", refused="BucketNotEmpty")
    aws.s3("rm", f"s3://{name}/copied", "--recursive", "--exclude", "folder/*")
    assert "Total Objects: 2" in aws.s3("ls", f"s3://{name}/copied/", "--recursive", "--summarize")
    aws.s3("rb", f"s3://{name}", "--force")


def check_streams_and_links(aws: Aws) -> None:
    """Standard input is stored in parts, a presigned URL can be read without a key, and headers are kept."""
    name, body = aws.bucket("streams"), content(21 * MIB, 21)
    at = f"s3://{name}/piped"
    aws.s3("cp", "-", at, "--content-type", "text/x-test", "--metadata", "from=cli", given=body)
    head = aws.api("head-object", bucket=name, key="piped")
    assert (head["ContentLength"], head["ContentType"], head["Metadata"]) == (len(body), "text/x-test", {"from": "cli"})
    assert head["ETag"].endswith('-3"')
    aws.configure("default.s3.signature_version", "s3v4")  # else URLs are signed with version 2 in some regions
    with urllib.request.urlopen(aws.s3("presign", at, "--expires-in", "600").strip(), timeout=60) as answer:
        assert answer.read() == body
    aws.s3("cp", at, aws.folder / "down")
    assert (aws.folder / "down").read_bytes() == body


def check_calls(aws: Aws) -> None:
    """Single requests: objects, versions, tags, CORS, a multipart upload; errors have the S3 error code."""
    name, file = aws.bucket("calls"), aws.folder / "body"
    file.write_bytes(content(6 * MIB))
    at: dict[str, str] = {"bucket": name, "key": "ключ"}
    aws.api("put-bucket-versioning", bucket=name, versioning_configuration={"Status": "Enabled"})
    versions = [aws.api("put-object", body=str(file), **at)["VersionId"] for _ in range(2)]
    aws.api("wait", "object-exists", **at)
    part = aws.api("get-object", str(aws.folder / "part"), range="bytes=1-3", version_id=versions[0], **at)
    assert part["ContentRange"] == f"bytes 1-3/{6 * MIB}"
    assert (aws.folder / "part").read_bytes() == content(6 * MIB)[1:4]
    assert aws.api("delete-object", **at)["DeleteMarker"] is True
    aws.api("head-object", refused="404", **at)
    listed = aws.api("list-object-versions", bucket=name, max_items="10")
    assert [entry["VersionId"] for entry in listed["Versions"]] == versions[::-1]
    gone = [{"Key": "ключ", "VersionId": listed["DeleteMarkers"][0]["VersionId"]}]
    assert aws.api("delete-objects", bucket=name, delete={"Objects": gone})["Deleted"][0]["DeleteMarker"] is True
    aws.api("put-object-tagging", tagging={"TagSet": [{"Key": "t", "Value": "å"}]}, **at)
    assert aws.api("get-object-tagging", **at)["TagSet"] == [{"Key": "t", "Value": "å"}]
    copied = aws.api("copy-object", bucket=name, key="copy", copy_source=f"{name}/ключ")
    assert copied["CopyObjectResult"]["ETag"] == f'"{hashlib.md5(content(6 * MIB)).hexdigest()}"'
    rule = {"AllowedOrigins": ["https://a.example"], "AllowedMethods": ["PUT"]}
    aws.api("put-bucket-cors", bucket=name, cors_configuration={"CORSRules": [rule]})
    assert aws.api("get-bucket-cors", bucket=name)["CORSRules"] == [rule]
    aws.api("get-bucket-policy", bucket=name, refused="NoSuchBucketPolicy")
    aws.api("create-bucket", bucket="no", refused="InvalidBucketName")
    aws.api("get-object", str(aws.folder / "none"), bucket=name, key="none", refused="NoSuchKey")
    check_upload_by_hand(aws, name)


def check_upload_by_hand(aws: Aws, name: str) -> None:
    """A multipart upload with replaced and copied parts is completed, and another one is aborted."""
    at: dict[str, str] = {"bucket": name, "key": "by hand"}
    first, last, copied = aws.folder / "first", aws.folder / "last", f"{name}/copy"
    first.write_bytes(content(5 * MIB, 5))
    last.write_bytes(b"the end")
    upload = aws.api("create-multipart-upload", **at)["UploadId"]
    aws.api("upload-part", part_number="1", body=str(last), upload_id=upload, **at)
    aws.api("upload-part", part_number="1", body=str(first), upload_id=upload, **at)
    span = f"bytes=0-{5 * MIB - 1}"
    aws.api("upload-part-copy", part_number="2", copy_source=copied, copy_source_range=span, upload_id=upload, **at)
    aws.api("upload-part", part_number="3", body=str(last), upload_id=upload, **at)
    assert upload in [entry["UploadId"] for entry in aws.api("list-multipart-uploads", bucket=name)["Uploads"]]
    listed = aws.api("list-parts", upload_id=upload, **at)["Parts"]
    parts = [{"PartNumber": entry["PartNumber"], "ETag": entry["ETag"]} for entry in listed]
    swapped = {"Parts": parts[::-1]}
    aws.api("complete-multipart-upload", upload_id=upload, multipart_upload=swapped, refused="InvalidPartOrder", **at)
    aws.api("complete-multipart-upload", upload_id=upload, multipart_upload={"Parts": parts}, **at)
    aws.api("get-object", str(aws.folder / "whole"), **at)
    assert (aws.folder / "whole").read_bytes() == content(5 * MIB, 5) + content(6 * MIB)[: 5 * MIB] + b"the end"
    other = aws.api("create-multipart-upload", **at)["UploadId"]
    aws.api("abort-multipart-upload", upload_id=other, **at)
    aws.api("list-parts", upload_id=other, refused="NoSuchUpload", **at)


def document(path: Path, *statements: dict[str, object]) -> str:
    """Write a policy as Windows editors save it, and return the argument that names the file."""
    text = json.dumps({"Version": "2012-10-17", "Statement": statements}, indent=4).replace("\n", "\r\n")
    path.write_text(text, encoding="utf-8-sig", newline="")
    return f"file://{path}"


def check_access(aws: Aws) -> None:
    """Users, keys, a role, bucket policies, ACLs and the public access block; each decides the next request."""
    name, user, role = aws.bucket("access"), new_name("user"), new_name("role")
    objects, file = f"arn:aws:s3:::{name}/*", aws.folder / "body"
    file.write_bytes(b"shared")
    aws.api("put-object", bucket=name, key="key", body=str(file))
    arn = aws.call("iam", "create-user", user_name=user)["User"]["Arn"]
    aws.profile("user", aws.call("iam", "create-access-key", user_name=user)["AccessKey"])
    read = ("get-object", "--profile", "user", "--bucket", name, "--key", "key", aws.folder / "down")
    assert aws.call("sts", "get-caller-identity", "--profile", "user")["Arn"] == arn
    aws.api(*read, refused="AccessDenied")

    by_user = {"Effect": "Allow", "Principal": {"AWS": arn}, "Action": "s3:GetObject", "Resource": objects}
    aws.api("put-bucket-policy", bucket=name, policy=document(aws.folder / "policy.json", by_user))
    aws.api(*read)
    assert json.loads(aws.api("get-bucket-policy", bucket=name)["Policy"])["Statement"] == [by_user]
    assert aws.api("get-bucket-policy-status", bucket=name)["PolicyStatus"] == {"IsPublic": False}
    aws.api("delete-bucket-policy", bucket=name)
    aws.api(*read, refused="AccessDenied")

    own = document(aws.folder / "own.json", {"Effect": "Allow", "Action": "s3:Get*", "Resource": objects})
    aws.call("iam", "put-user-policy", user_name=user, policy_name="read", policy_document=own)
    aws.api(*read)
    trust = {"Effect": "Allow", "Principal": {"AWS": arn}, "Action": "sts:AssumeRole"}
    trusted = document(aws.folder / "trust.json", trust)
    role_arn = aws.call("iam", "create-role", role_name=role, assume_role_policy_document=trusted)["Role"]["Arn"]
    aws.call("iam", "put-role-policy", role_name=role, policy_name="read", policy_document=own)
    assumed = aws.call("sts", "assume-role", "--profile", "user", role_arn=role_arn, role_session_name="work")
    aws.profile("role", assumed["Credentials"])
    aws.api(*(part if part != "user" else "role" for part in read))
    aws.api("put-object", "--profile", "role", bucket=name, key="key", body=str(file), refused="AccessDenied")

    check_public_access(aws, name)


def check_public_access(aws: Aws, name: str) -> None:
    """An object is public by its ACL, until public ACLs are blocked."""
    url = f"{aws.endpoint}/{name}/key"
    owned = {"Rules": [{"ObjectOwnership": "BucketOwnerPreferred"}]}
    aws.api("put-object-acl", bucket=name, key="key", acl="public-read", refused="AccessControlListNotSupported")
    aws.api("delete-public-access-block", bucket=name)
    aws.api("put-bucket-ownership-controls", bucket=name, ownership_controls=owned)
    aws.api("put-object-acl", bucket=name, key="key", acl="public-read")
    assert {"READ", "FULL_CONTROL"} == {
        grant["Permission"] for grant in aws.api("get-object-acl", bucket=name, key="key")["Grants"]
    }
    with urllib.request.urlopen(url, timeout=60) as answer:
        assert answer.read() == b"shared"
    blocked = dict.fromkeys(("BlockPublicAcls", "IgnorePublicAcls", "BlockPublicPolicy", "RestrictPublicBuckets"), True)
    aws.api("put-public-access-block", bucket=name, public_access_block_configuration=blocked)
    assert aws.api("get-public-access-block", bucket=name)["PublicAccessBlockConfiguration"] == blocked
    with pytest.raises(urllib.error.HTTPError, match="403") as refused:
        urllib.request.urlopen(url, timeout=60)
    refused.value.close()
    public = {"Effect": "Allow", "Principal": "*", "Action": "s3:GetObject", "Resource": f"arn:aws:s3:::{name}/*"}
    refused = document(aws.folder / "public.json", public)
    aws.api("put-bucket-policy", bucket=name, policy=refused, refused="AccessDenied")


@pytest.mark.guarantee
def test_current_aws_s3_transfers_files(aws: Aws) -> None:
    check_s3(aws)


def test_current_aws_s3_streams_and_presigns(aws: Aws) -> None:
    check_streams_and_links(aws)


def test_current_aws_s3api_sends_single_requests(aws: Aws) -> None:
    check_calls(aws)


def test_current_aws_manages_users_roles_policies_and_acls(aws: Aws) -> None:
    check_access(aws)


@pytest.mark.sample("check_s3", "check_streams_and_links", rest="soak")
@pytest.mark.parametrize("check", [check_s3, check_streams_and_links, check_calls, check_access])
def test_aws_of_debian_does_the_same_without_checksums(old_aws: Aws, check) -> None:
    check(old_aws)


@pytest.mark.sample("CRC64NVME", "SHA256", rest="soak")
@pytest.mark.parametrize("algorithm", ALGORITHMS)
def test_aws_sends_and_verifies_all_kinds_of_checksums(aws: Aws, algorithm: str) -> None:
    name, small, large = aws.bucket("checksums"), aws.folder / "small", aws.folder / "large"
    small.write_bytes(content(1000))
    large.write_bytes(content(20 * MIB))
    field, enabled = f"Checksum{algorithm}", {"checksum_mode": "ENABLED"}
    put = aws.api("put-object", bucket=name, key="call", body=str(small), checksum_algorithm=algorithm)
    if algorithm == "SHA256":
        assert base64.b64decode(put[field]) == hashlib.sha256(content(1000)).digest()
    aws.api("get-object", str(aws.folder / "down"), bucket=name, key="call", **enabled)
    assert aws.api("head-object", bucket=name, key="call", **enabled)[field] == put[field]
    for file in (small, large):
        aws.s3("cp", file, f"s3://{name}/{file.name}", "--checksum-algorithm", algorithm)
        assert field in aws.api("head-object", bucket=name, key=file.name, **enabled)
        aws.s3("cp", f"s3://{name}/{file.name}", aws.folder / "down", "--checksum-mode", "ENABLED")
        assert (aws.folder / "down").read_bytes() == file.read_bytes()


def test_aws_s3api_writes_conditionally_and_gets_errors_for_missing_features(aws: Aws) -> None:
    name, file = aws.bucket("conditions"), aws.folder / "file"
    file.write_bytes(b"a,b\n")
    at: dict[str, str] = {"bucket": name, "key": "once"}
    etag = aws.api("put-object", body=str(file), if_none_match="*", **at)["ETag"]
    aws.api("put-object", body=str(file), if_none_match="*", refused="PreconditionFailed", **at)
    aws.api("put-object", body=str(file), if_match='"0"', refused="PreconditionFailed", **at)
    aws.api("put-object", body=str(file), if_match=etag, **at)
    aws.api("delete-object", if_match='"0"', refused="PreconditionFailed", **at)
    csv: Any = {"input_serialization": {"CSV": {}}, "output_serialization": {"CSV": {}}}
    query = {"expression": "select * from s3object", "expression_type": "SQL", **csv}
    aws.api("select-object-content", str(aws.folder / "selected"), refused="NotImplemented", **query, **at)
    aws.api("put-object", body=str(file), object_lock_mode="GOVERNANCE", refused="InvalidArgument", **at)


def test_lifecycle_rules_are_read_back_as_they_were_set(aws: Aws) -> None:
    bucket, both = new_name("lifecycle"), {"Prefix": "a/", "Tags": [{"Key": "k", "Value": "v"}]}
    rules = [
        {"ID": "a", "Filter": {"And": both}, "Status": "Enabled", "Expiration": {"Days": 30}},
        {"ID": "b", "Filter": {}, "Status": "Disabled", "NoncurrentVersionExpiration": {"NoncurrentDays": 1}},
    ]
    aws.api("create-bucket", bucket=bucket)
    aws.api("put-bucket-lifecycle-configuration", bucket=bucket, lifecycle_configuration={"Rules": rules})
    assert aws.api("get-bucket-lifecycle-configuration", bucket=bucket)["Rules"] == rules
    assert 'rule-id="a"' in aws.api("put-object", bucket=bucket, key="a/1", tagging="k=v")["Expiration"]
