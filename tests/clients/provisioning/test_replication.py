"""Replication rules that Terraform, botocore and `mc` set are read back unchanged."""

import json
import shutil

import pytest

from tests.clients.provisioning.provisioned import client
from tests.clients.provisioning.terraform import Terraform
from tests.clients.scenarios.steps import new_name
from trilith._client.http import HttpClient

pytestmark = pytest.mark.clients

RESOURCES = """
variable "name" {}
variable "tags" {}
resource "aws_s3_bucket" "source" {
  count  = 2
  bucket = "${var.name}-${count.index}"
}
resource "aws_s3_bucket_versioning" "source" {
  count  = 2
  bucket = aws_s3_bucket.source[count.index].id
  versioning_configuration { status = "Enabled" }
}
resource "aws_s3_bucket_replication_configuration" "with_filters" {
  bucket = aws_s3_bucket_versioning.source[0].bucket
  role   = "arn:aws:iam::123456789012:role/unused"
  rule {
    status = "Enabled"
    filter {}
    delete_marker_replication { status = "Enabled" }
    destination { bucket = "arn:aws:s3:::TARGET" }
  }
  rule {
    id       = "tagged"
    priority = 2
    status   = "Enabled"
    filter {
      and {
        prefix = "a/"
        tags   = var.tags
      }
    }
    delete_marker_replication { status = "Disabled" }
    existing_object_replication { status = "Enabled" }
    destination {
      bucket        = "arn:aws:s3:::TARGET"
      storage_class = "STANDARD"
      metrics { status = "Enabled" }
    }
  }
}
resource "aws_s3_bucket_replication_configuration" "first_schema" {
  bucket = aws_s3_bucket_versioning.source[1].bucket
  role   = "arn:aws:iam::123456789012:role/unused"
  rule {
    status = "Enabled"
    destination { bucket = "arn:aws:s3:::TARGET" }
  }
}
"""


@pytest.fixture
def target(store):
    """A target in the cluster itself."""
    name, access = new_name("target"), store.access
    body = {
        "name": name,
        "url": f"s3+{access.endpoint}/default",
        "user": access.access_key,
        "secret": access.secret_key,
    }
    with HttpClient(store.roles.access(operator=True)) as operator:
        operator.send_json("POST", "/targets", json.dumps(body).encode()).body()
    return name


def test_terraform_finds_no_drift(programs, target, tmp_path):
    (tmp_path / "replication.tf").write_text(RESOURCES.replace("TARGET", target))
    terraform = Terraform(programs, [tmp_path / "replication.tf"])
    terraform.apply({"team": "blue", "kind": "raw"})
    terraform("destroy", "-auto-approve")


def test_botocore_reads_back_what_it_has_set_and_mc_exports_and_imports_it(programs, store, target):
    s3, bucket = client(store, "s3"), new_name("replicated")
    s3.create_bucket(Bucket=bucket)
    s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Enabled"})
    rule = {
        "ID": "raw",
        "Priority": 1,
        "Filter": {"Prefix": "raw/"},
        "Status": "Enabled",
        "Destination": {"Bucket": f"arn:aws:s3:::{target}"},
        "DeleteMarkerReplication": {"Status": "Enabled"},
    }
    s3.put_bucket_replication(Bucket=bucket, ReplicationConfiguration={"Role": "", "Rules": [rule]})
    assert s3.get_bucket_replication(Bucket=bucket)["ReplicationConfiguration"] == {"Role": "", "Rules": [rule]}
    if not shutil.which("mc"):
        pytest.skip("needs mc on PATH")
    access, name = store.access, f"here/{bucket}"
    programs.environ["MC_HOST_here"] = access.endpoint.replace("//", f"//{access.access_key}:{access.secret_key}@")
    exported = programs("mc", "replicate", "export", name)
    s3.delete_bucket_replication(Bucket=bucket)
    programs("mc", "replicate", "import", name, given=exported.encode())
    (found,) = s3.get_bucket_replication(Bucket=bucket)["ReplicationConfiguration"]["Rules"]
    assert rule.items() <= found.items()
