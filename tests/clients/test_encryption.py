"""Encryption with boto3, the AWS CLI, rclone and mc. `provisioning/` has Ansible."""

import json
import shutil

import pytest

from tests.clients.aws_command import aws  # noqa: F401 - a fixture
from tests.clients.environments import environment
from tests.clients.programs import Client
from tests.clients.rclone_command import rclone  # noqa: F401 - a fixture
from tests.clients.scenarios.steps import MIB, content

pytestmark = pytest.mark.clients

KEY = "0123456789abcdef" * 2
FILES = {"small": content(1000), "large": content(17 * MIB)}
"""All these clients store the large file in parts."""


@pytest.fixture
def source(programs):
    (programs.folder / "in").mkdir()
    for name, data in FILES.items():
        (programs.folder / "in" / name).write_bytes(data)
    return programs.folder / "in"


def is_fetched(folder):
    return {file.name: file.read_bytes() for file in folder.iterdir()} == FILES


@pytest.mark.parametrize("https", [False, True], ids=["http", "https"])
def test_boto3_writes_copies_and_reads_each_mode(programs, https):
    programs.scenario(environment("aws"), "boto3_encryption", programs.store.https if https else "", timeout_s=600)


def test_the_aws_cli_writes_copies_and_reads_each_mode(aws, source):  # noqa: F811 - the fixture
    name, own = aws.bucket("encrypted"), ("--sse-c", "AES256", "--sse-c-key", KEY)
    aws.s3("sync", source, f"s3://{name}/s3", "--sse", "AES256")
    aws.s3("cp", "--recursive", f"s3://{name}/s3", f"s3://{name}/own", *own)
    of_source = ("--sse-c-copy-source", "AES256", "--sse-c-copy-source-key", KEY)
    aws.s3("cp", "--recursive", f"s3://{name}/own", f"s3://{name}/kms", *of_source, "--sse", "aws:kms")
    assert aws.api("head-object", bucket=name, key="kms/large")["SSEKMSKeyId"].endswith(":key/default")
    aws.s3("cp", f"s3://{name}/own/small", "-", refused="400")
    for prefix, options in (("own", own), ("kms", ())):
        aws.s3("sync", f"s3://{name}/{prefix}", prefix, *options)
        assert is_fetched(aws.folder / prefix)


@pytest.mark.parametrize(
    "options",
    [
        ("--s3-server-side-encryption", "AES256"),
        ("--s3-server-side-encryption", "aws:kms", "--s3-sse-kms-key-id", "default"),
        ("--s3-sse-customer-algorithm", "AES256", "--s3-sse-customer-key", KEY),
    ],
    ids=["s3", "kms", "customer"],
)
def test_rclone_synchronises_and_compares_each_mode(rclone, source, options):  # noqa: F811 - the fixture
    bucket, store = rclone.bucket("encrypted"), rclone.programs.store
    rclone.programs.environ |= {"RCLONE_CONFIG_T_ENDPOINT": store.https, "SSL_CERT_FILE": str(store.ca_cert)}
    options = (*options, "--s3-upload-cutoff", "5M")
    rclone("sync", source, f"{bucket}/in", *options)
    rclone("copy", f"{bucket}/in", f"{bucket}/copied", *options)
    rclone("check", source, f"{bucket}/copied", *options)
    rclone("sync", f"{bucket}/copied", "out", *options)
    assert is_fetched(rclone.folder / "out")


@pytest.mark.skipif(not shutil.which("mc"), reason="needs mc on PATH")
def test_mc_writes_and_reads_each_mode_and_sets_a_default(programs, source):
    access = programs.store.access
    programs.environ |= {
        "MC_HOST_t": programs.store.https.replace("//", f"//{access.access_key}:{access.secret_key}@"),
        "SSL_CERT_FILE": str(programs.store.ca_cert),
        "HTTPS_PROXY": access.endpoint,  # so that a request for any other host fails here
    }
    mc = Client(programs, "mc", "--config-dir", programs.home / "mc", "--quiet", scheme="t/")
    bucket = mc.bucket("encrypted")
    own = ("--enc-c", f"{bucket}/own/={KEY.encode().hex()}")
    modes = {"s3": ("--enc-s3", f"{bucket}/s3/"), "kms": ("--enc-kms", f"{bucket}/kms/=default"), "own": own}
    for prefix, options in modes.items():
        mc("cp", "--recursive", *options, f"{source}/", f"{bucket}/{prefix}/")
        given = own if options is own else ()
        mc("cp", "--recursive", *given, f"{bucket}/{prefix}/", f"{mc.folder / prefix}/")  # "s3/" would name Amazon
        assert is_fetched(mc.folder / prefix)
        assert "Server-Side-Encryption" in mc("stat", "--json", *given, f"{bucket}/{prefix}/large")
    mc("encrypt", "set", "sse-kms", "default", bucket)
    assert json.loads(mc("encrypt", "info", "--json", bucket))["encryption"]["keyId"] == "default"
    mc("cp", *own, f"{bucket}/own/large", f"{bucket}/copy")
    assert "aws:kms" in mc("stat", "--json", f"{bucket}/copy")
    mc("encrypt", "clear", bucket)
