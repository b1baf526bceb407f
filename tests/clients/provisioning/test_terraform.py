"""Terraform with the AWS provider, configured as in docs/use/clients.md. The first test applies each `.tf` file."""

import json

import pytest

from tests.api.protocols.iam.sdk import document
from tests.clients.provisioning.provisioned import TAGS, check_absent, check_present, client
from tests.clients.provisioning.terraform import FOLDER, Terraform
from tests.clients.scenarios.steps import new_name

pytestmark = pytest.mark.clients


def test_terraform_creates_changes_and_destroys_without_drift(programs, store):
    terraform = Terraform(programs, FOLDER.glob("*.tf"))
    for tags in TAGS:
        terraform.apply(tags)
        check_present(store, terraform.name, tags, json.loads(terraform("output", "-json", "key")))
    terraform("destroy", "-auto-approve")
    check_absent(store, terraform.name)


def test_terraform_sets_transitions_without_drift(programs, store):
    def change_classes(verb):
        for name in ("ONEZONE_IA", "GLACIER_IR"):
            programs.trilith("class", verb, name, "--dir", store.roles.folder)

    change_classes("add")
    terraform = Terraform(programs, [FOLDER / "bucket.tf", FOLDER / "classes" / "transitions.tf"])
    terraform.apply(TAGS[0])
    rules = client(store, "s3").get_bucket_lifecycle_configuration(Bucket=terraform.name)["Rules"]
    assert [len(rule["Transitions"]) for rule in rules] == [2, 1]
    terraform("destroy", "-auto-approve")
    change_classes("remove")


@pytest.mark.sample("rights", rest="soak")
@pytest.mark.parametrize("lacking", ["account", "rights"])
def test_terraform_tags_a_bucket_without_s3_control(programs, store, lacking):
    if lacking == "rights":
        iam, name = client(store, "iam"), new_name("provisioner")
        iam.create_user(UserName=name)
        policy = document("s3:Get*", "s3:Put*", "s3:Delete*", "s3:ListBucket*", "s3:CreateBucket")
        iam.put_user_policy(UserName=name, PolicyName="buckets", PolicyDocument=policy)
        key = iam.create_access_key(UserName=name)["AccessKey"]
        programs.environ |= {"AWS_ACCESS_KEY_ID": key["AccessKeyId"], "AWS_SECRET_ACCESS_KEY": key["SecretAccessKey"]}
    settings = "skip_requesting_account_id = true" if lacking == "account" else ""
    terraform = Terraform(programs, [FOLDER / "bucket.tf"], settings)
    for tags in TAGS:
        terraform.apply(tags)
        found = client(store, "s3").get_bucket_tagging(Bucket=terraform.name)["TagSet"]
        assert {tag["Key"]: tag["Value"] for tag in found} == tags
    terraform("destroy", "-auto-approve")
