"""Administers a server with MinioAdmin of MinIO's SDK for Python, and prints a line for each step."""

import json
import os
import re

from minio import Minio, MinioAdmin
from minio.credentials import StaticProvider
from minio.error import MinioAdminException, S3Error

ADDRESS, ROOT, SECRET = os.environ["ADDRESS"], (os.environ["ACCESS_KEY"], os.environ["SECRET_KEY"]), "long-enough"


def admin(*key, region=""):
    return MinioAdmin(endpoint=ADDRESS, credentials=StaticProvider(*key), region=region, secure=False)


def client(access_key, secret_key=SECRET):
    return Minio(endpoint=ADDRESS, access_key=access_key, secret_key=secret_key, region="us-east-1", secure=False)


def listing(*key):
    return json.dumps([*client(*key).list_objects(bucket_name="team-logs")])


def ordered(value):
    if isinstance(value, dict):
        return {name: ordered(value[name]) for name in sorted(value)}
    if isinstance(value, str) and value.startswith("{"):
        return ordered(json.loads(value))
    return sorted(map(ordered, value), key=str) if isinstance(value, list) else value


def step(name, call, *fields):
    try:
        text = call()
        print(f"{name}:", [ordered(json.loads(text).get(field)) for field in fields])
    except S3Error as error:
        print(f"{name}: error {error.code}")
    except MinioAdminException as error:
        print(f"{name}: error {re.search(r'[45][0-9][0-9]', str(error))[0]}")


def policy(actions, *resources, effect="Allow"):
    where = {"Resource": [f"arn:aws:s3:::{one}" for one in resources]} if resources else {}
    return {
        "Version": "2012-10-17",
        "Statement": [{"Sid": "a b", "Effect": effect, "Action": actions.split(), **where}],
    }


def stored(name, document):
    root.policy_add(name, policy=document)
    return root.policy_info(name)


def changed_key(**change):
    root.update_service_account(access_key="job", **change)
    return root.get_service_account("job")


root, ann = admin(*ROOT), admin("ann", SECRET)
client(*ROOT).make_bucket(bucket_name="team-logs")
step("sign for a region", admin(*ROOT, region="us-east-1").info, "mode")
step("policy", lambda: stored("logs", policy("s3:GetObject s3:ListBucket", "*-logs/*")), "Statement")
step("policy for healing", lambda: stored("heal", policy("admin:Heal")), "Statement")
step("policy with a claim", lambda: stored("home", policy("s3:*", "home/${jwt:preferred_username}/*")), "Statement")
step("large policy", lambda: stored("large", policy("s3:*", *(f"bucket-{one}/*" for one in range(500)))), "Version")
step("deny forced deletes", lambda: stored("force", policy("s3:ForceDeleteBucket", "*", effect="Deny")), "Statement")
step("refuse a mistyped action", lambda: stored("typo", policy("kms:CreateKey kms:DeleteKeys", effect="Deny")))
step("built-in policies", root.policy_list, "consoleAdmin", "readonly", "readwrite", "writeonly")
step("user", lambda: root.user_add("ann", SECRET))
step("group", lambda: root.group_add("team", ["ann"]))
step("attach", lambda: root.attach_policy(["logs"], group="team"), "policiesAttached")
step("list", lambda: listing("ann"))
step("disable the group", lambda: root.group_disable("team"))
step("show the group", lambda: root.group_info("team"), "status", "members")
step("refuse its member", lambda: listing("ann"))
step("enable the group", lambda: root.group_enable("team"))
step("own account", ann.account_info, "AccountName", "Policy")
step("own user", lambda: ann.user_info("ann"), "status", "memberOf")
step("own key", lambda: ann.add_service_account(access_key="job", secret_key=SECRET, name="ci"))
step("own random key", ann.add_service_account)
step("use the key", lambda: listing("job"))
step("limit the key", lambda: changed_key(policy=policy("s3:GetObject", "a/*")), "policy", "impliedPolicy", "name")
step("refuse the limited key", lambda: listing("job"))
step("lift the limit", lambda: changed_key(policy={"Version": "", "Statement": None}), "policy", "impliedPolicy")
step("policy without statements", lambda: changed_key(policy={"Version": "2012-10-17", "Statement": []}))
step("use that key", lambda: listing("job"))
step("disable the key", lambda: changed_key(status="off"), "accountStatus", "parentUser")
step("remove the own key", lambda: ann.delete_service_account("job"))
step("refuse a missing key", lambda: root.get_service_account("job"))
step("own secret", lambda: ann.user_add("ann", "another-one"))
step("use the secret", lambda: listing("ann", "another-one"))
step("set a quota", lambda: root.bucket_quota_set("team-logs", 1000))
step("read the quota", lambda: root.bucket_quota_get("team-logs"), "quota", "quotatype")
step("remove the user", lambda: root.user_remove("ann"))
step("remove the group", lambda: root.group_remove("team"))
step("remove the bucket", lambda: client(*ROOT).remove_bucket(bucket_name="team-logs"))
