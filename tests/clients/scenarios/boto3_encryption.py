"""boto3 with each mode of encryption: whole objects, the transfer manager, copies between modes, and a default."""

import io
from itertools import product

from boto3.s3.transfer import TransferConfig

from tests.clients.scenarios.aws import bucket, client, refused
from tests.clients.scenarios.steps import MIB, content, run

CUSTOMER = {"SSECustomerAlgorithm": "AES256", "SSECustomerKey": "k" * 32}
MODES = ({}, {"ServerSideEncryption": "AES256"}, {"ServerSideEncryption": "aws:kms"}, CUSTOMER)
PARTS = TransferConfig(multipart_threshold=5 * MIB, multipart_chunksize=5 * MIB)

s3 = client()


def check(name, key, mode, data):
    given = mode if mode is CUSTOMER else {}
    answer = s3.get_object(Bucket=name, Key=key, ChecksumMode="ENABLED", **given)
    assert answer["Body"].read() == data
    for field in ("ServerSideEncryption", "SSECustomerAlgorithm"):
        assert answer.get(field) == mode.get(field), answer
    fetched = io.BytesIO()
    s3.download_fileobj(name, key, fetched, ExtraArgs=given, Config=PARTS)
    assert fetched.getvalue() == data


def writes_and_copies(size):
    data = content(size)
    with bucket(s3, "encrypted") as name:
        for number, mode in enumerate(MODES):
            s3.upload_fileobj(io.BytesIO(data), name, str(number), ExtraArgs=dict(mode), Config=PARTS)
            check(name, str(number), mode, data)
        for (number, origin), mode in product(enumerate(MODES), MODES):
            source = {f"CopySource{field}": value for field, value in origin.items() if origin is CUSTOMER}
            s3.copy({"Bucket": name, "Key": str(number)}, name, "copy", ExtraArgs=mode | source, Config=PARTS)
            check(name, "copy", mode, data)
        refused("InvalidRequest", s3.get_object, Bucket=name, Key="3")
        refused("AccessDenied", s3.get_object, Bucket=name, Key="3", **CUSTOMER | {"SSECustomerKey": "w" * 32})


def default():
    rule = {
        "ApplyServerSideEncryptionByDefault": {"SSEAlgorithm": "aws:kms", "KMSMasterKeyID": "alias/aws/s3"},
        "BucketKeyEnabled": True,
        "BlockedEncryptionTypes": {"EncryptionType": ["SSE-C"]},
    }
    with bucket(s3, "default") as name:
        s3.put_bucket_encryption(Bucket=name, ServerSideEncryptionConfiguration={"Rules": [rule]})
        assert s3.get_bucket_encryption(Bucket=name)["ServerSideEncryptionConfiguration"] == {"Rules": [rule]}
        assert s3.put_object(Bucket=name, Key="k", Body=b"data")["BucketKeyEnabled"]
        check(name, "k", MODES[2], b"data")
        refused("AccessDenied", s3.put_object, Bucket=name, Key="k", Body=b"", **CUSTOMER)
        s3.delete_bucket_encryption(Bucket=name)
        refused("ServerSideEncryptionConfigurationNotFoundError", s3.get_bucket_encryption, Bucket=name)


if __name__ == "__main__":

    def small():
        writes_and_copies(100)

    def large():
        writes_and_copies(6 * MIB)

    run([small, large, default])
