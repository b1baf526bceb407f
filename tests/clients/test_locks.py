"""Object lock with botocore, as boto3 uses it, and with the AWS CLI: what is set is read back unchanged."""

from datetime import UTC, datetime

import pytest
from botocore.exceptions import ClientError

from tests.clients.aws_command import aws  # noqa: F401 - a fixture
from tests.clients.provisioning.provisioned import client
from tests.clients.scenarios.steps import new_name

pytestmark = pytest.mark.clients

CONFIGURATION = {"ObjectLockEnabled": "Enabled", "Rule": {"DefaultRetention": {"Mode": "GOVERNANCE", "Years": 1}}}


def test_botocore_reads_back_each_part_of_a_lock(store) -> None:
    s3, bucket = client(store, "s3"), new_name("lock")
    s3.create_bucket(Bucket=bucket, ObjectLockEnabledForBucket=True)
    assert s3.get_bucket_versioning(Bucket=bucket)["Status"] == "Enabled"
    s3.put_object_lock_configuration(Bucket=bucket, ObjectLockConfiguration=CONFIGURATION)
    assert s3.get_object_lock_configuration(Bucket=bucket)["ObjectLockConfiguration"] == CONFIGURATION
    until = datetime(2090, 1, 2, 3, 4, 5, tzinfo=UTC)
    lock = {"ObjectLockMode": "GOVERNANCE", "ObjectLockRetainUntilDate": until, "ObjectLockLegalHoldStatus": "ON"}
    at = {"Bucket": bucket, "Key": "key"}
    at["VersionId"] = s3.put_object(Body=b"data", **at, **lock)["VersionId"]
    assert s3.head_object(**at).items() >= lock.items()
    retention = {"Mode": "GOVERNANCE", "RetainUntilDate": until.replace(year=2091, microsecond=678_000)}
    s3.put_object_retention(Retention=retention, **at)
    assert s3.get_object_retention(**at)["Retention"] == retention
    s3.put_object_legal_hold(LegalHold={"Status": "OFF"}, **at)
    assert s3.get_object_legal_hold(**at)["LegalHold"] == {"Status": "OFF"}
    with pytest.raises(ClientError, match=r"AccessDenied.*protected by object lock"):
        s3.delete_object(**at)
    s3.put_object_retention(Retention={}, BypassGovernanceRetention=True, **at)
    s3.delete_object(**at)


def test_the_aws_cli_reads_back_each_part_of_a_lock(aws) -> None:  # noqa: F811 - the fixture
    bucket, file = new_name("lock"), aws.folder / "file"
    file.write_text("data")
    aws.api("create-bucket", "--object-lock-enabled-for-bucket", bucket=bucket)
    aws.api("put-object-lock-configuration", bucket=bucket, object_lock_configuration=CONFIGURATION)
    assert aws.api("get-object-lock-configuration", bucket=bucket)["ObjectLockConfiguration"] == CONFIGURATION
    at = {"bucket": bucket, "key": "key"}
    at["version_id"] = aws.api("put-object", body=str(file), **at)["VersionId"]
    aws.api("put-object-retention", retention={"Mode": "GOVERNANCE", "RetainUntilDate": "2090-01-01T00:00:00Z"}, **at)
    shown = aws.api("get-object-retention", **at)["Retention"]["RetainUntilDate"]
    assert datetime.fromisoformat(shown) == datetime(2090, 1, 1, tzinfo=UTC)
    aws.api("delete-object", refused="AccessDenied", **at)
    aws.api("delete-object", "--bypass-governance-retention", **at)
