"""A policy of MinIO means what it means there. The expected values of S3's actions are those of MinIO 2025-01."""

import json

import pytest

from api.core.access.policies.condition_keys import MINIO_ACTION_KEY, MINIO_KMS_NAME_KEY
from api.core.access.policies.decision import AttachedPolicy, Bucket, Caller, decide
from api.core.access.policies.document import parse
from api.core.access.policies.minio import strip_dialect_element, validate_minio_policy
from api.core.access.policies.minio_actions import MINIO_ONLY_ACTIONS
from api.core.access.policies.minio_buckets import adapt_minio_policy_to_s3
from api.core.access.policies.minio_imports import (
    describe_differences_from_minio,
    drop_actions_ignored_by_minio,
    import_bucket_policy,
)
from cluster.errors import Refused

ARN = "arn:aws:s3:::"
REQUESTS = {
    "get": ("s3:GetObject", "x-logs/ann/k", {}),
    "version": ("s3:GetObjectVersion", "x-logs/ann/k", {"s3:versionid": "1"}),
    "other": ("s3:GetObject", "other/x-logs", {}),
    "list": ("s3:ListBucket", "x-logs", {}),
    "listen": ("s3:ListBucket", "x-logs", {MINIO_ACTION_KEY: "s3:ListenBucketNotification"}),
    "acl": ("s3:GetBucketAcl", "x-logs", {}),
    "remove": ("s3:DeleteBucket", "x-logs", {}),
    "force": ("s3:DeleteBucket", "x-logs", {MINIO_ACTION_KEY: "s3:ForceDeleteBucket"}),
    "cors": ("s3:PutBucketCORS", "x-logs", {}),
    "uncors": ("s3:PutBucketCORS", "x-logs", {MINIO_ACTION_KEY: "s3:DeleteBucketCors"}),
    "info": ("trilith:ReadStatus", "", {MINIO_ACTION_KEY: ("admin:ServerInfo",)}),
    "status": ("trilith:ReadStatus", "", {}),
    "key": ("trilith:ManageNamedKeys", "", {MINIO_ACTION_KEY: ("kms:CreateKey",), MINIO_KMS_NAME_KEY: "app-1"}),
}


def rule(actions, resource="*", **more):
    return {"Effect": "Allow", "Action": actions.split(), "Resource": [ARN + resource], **more}


def text(*statements):
    return json.dumps({"Version": "2012-10-17", "Statement": statements}).encode()


def user(*documents):
    policies = tuple(AttachedPolicy("", parse(one, "identity")) for one in documents)
    return Caller("user", "root", "1", identity_policies=policies, facts={"aws:username": "ann", "jwt:upn": "ann"})


def allowed(caller, bucket=None):
    return {
        name
        for name, (action, path, facts) in REQUESTS.items()
        if decide(caller, action, ARN + path if path else "*", facts, bucket).allowed
    }


@pytest.mark.slow
@pytest.mark.parametrize(
    ("statement", "covered"),
    [
        (rule("s3:GetObject"), "get version other"),
        (rule("s3:GetObjectVersion"), "get version other"),
        (rule("s3:GetBucketPolicy"), "acl"),
        (rule("s3:HeadBucket s3:PutObjectFanOut"), ""),
        (rule("s3:ListenBucketNotification s3:DeleteBucketCors"), "listen uncors"),
        (rule("s3:GetObject", "x-logs"), ""),
        (rule("s3:Get*", "x-logs/"), "acl"),
        (rule("s3:Get*", "x-logs/*"), "get version acl"),
        (rule("s3:Get*", "*-logs/*"), "get version acl"),
        (rule("s3:*", "x-logs/${aws:userid}/*"), "get version"),
        (rule("s3:*", "x-logs/${jwt:upn}/*"), "get version"),
        (rule("s3:*", "x-logs/${"), ""),
        (rule("s3:*", Condition={"StringNotEquals": {"s3:versionid": ""}}), "version"),
        (rule("s3:GetObject", Condition={"StringEquals": {"aws:Referer": ""}}), "get version other"),
        (rule("s3:*", Condition={"StringEquals": {"aws:userid": "bob", "aws:username": "ann"}}), ""),
        (rule("s3:*", Condition={"NumericNotEquals": {"s3:max-keys": 5}}), ""),
        (rule("s3:*", Condition={"ForAnyValue:StringEquals": {"ldap:groups": "a"}}), ""),
        (rule("admin:Prometheus"), "status"),
        (rule("admin:ServerInfo", "any"), "info status"),
        (rule("kms:*", Resource=["arn:minio:kms:::app-*"]), "key"),
        (rule("kms:*", Resource=["arn:minio:kms:::other"]), ""),
        (rule("*"), " ".join(REQUESTS)),
    ],
)
def test_a_statement_allows_and_denies_the_same_as_in_minio(statement, covered):
    stored = validate_minio_policy(text(statement))
    assert json.loads(strip_dialect_element(stored))["Statement"] == [statement]
    assert allowed(user(stored)) == allowed(user(parse(stored, "identity").translation)) == {*covered.split()}
    denying = user(validate_minio_policy(text(rule("*"))), validate_minio_policy(text(statement | {"Effect": "Deny"})))
    assert REQUESTS.keys() - allowed(denying) == {*covered.split()}


@pytest.mark.slow
@pytest.mark.parametrize("verb", ["Get", "Put"])
@pytest.mark.parametrize(
    ("element", "resource", "allows", "denies"),
    [
        *(("Resource", one, True, True) for one in ("box", "box/", "box/*", "b*", "*")),
        *(("Resource", one, False, False) for one in ("box/k*", "box/*/k", "other")),
        ("Resource", "*-logs/*", False, True),
        ("NotResource", "box", False, False),
        ("NotResource", "box/k*", True, True),
    ],
)
def test_the_acls_of_objects_follow_the_right_on_the_policy_of_their_bucket(verb, element, resource, allows, denies):
    def may(*statements):
        caller = user(validate_minio_policy(text(*statements)))
        actions = (f"s3:{verb}ObjectAcl", f"s3:{verb}ObjectVersionAcl")
        return {decide(caller, action, f"{ARN}box/k-logs/k", {}, None).allowed for action in actions}

    statement = {"Effect": "Allow", "Action": f"s3:{verb}BucketPolicy", element: ARN + resource}
    assert may(statement) == {allows}
    assert may(rule("s3:*"), statement | {"Effect": "Deny"}) == {not denies}


def test_a_deny_of_all_other_actions_on_a_bucket_covers_the_acls_of_its_objects():
    others = {"Effect": "Deny", "NotAction": "s3:ListBucket", "Resource": ARN + "box"}
    caller = user(validate_minio_policy(text(rule("s3:GetBucketPolicy"), others)))
    assert not decide(caller, "s3:GetObjectAcl", f"{ARN}box/k", {}, None).allowed


def test_actions_on_versions_and_acls_keep_their_meaning_in_aws():
    caller = user(validate_minio_policy(text(rule("s3:DeleteObjectVersion s3:Get*", "box/k*"))))
    actions = ("s3:DeleteObjectVersion", "s3:GetObjectAcl", "s3:DeleteObject")
    assert [decide(caller, one, f"{ARN}box/k", {}, None).allowed for one in actions] == [True, True, False]


def test_a_forced_delete_can_be_denied_alone():
    stored = validate_minio_policy(text(rule("s3:DeleteBucket"), rule("s3:ForceDeleteBucket", Effect="Deny")))
    assert allowed(user(stored)) == {"remove"}


def test_not_action_denies_administration_and_never_allows_it():
    others = {"Effect": "Allow", "NotAction": "s3:GetObject", "Resource": ARN + "*"}
    assert REQUESTS.keys() - allowed(user(validate_minio_policy(text(others)))) == {
        "get",
        "version",
        "other",
        "info",
        "status",
        "key",
    }
    assert allowed(user(validate_minio_policy(text(rule("*"), others | {"Effect": "Deny"})))) == {
        "get",
        "version",
        "other",
    }


def test_all_actions_of_minio_and_its_loose_spellings_are_stored():
    loose = {"effect": "Allow", "action": "s3:GetObject", "resource": ARN + "other/*", "Sid": "a b", "Comment": "c"}
    assert allowed(
        user(validate_minio_policy(text(loose, loose, rule(" ".join(MINIO_ONLY_ACTIONS), Effect="Deny"))))
    ) == {"other"}


@pytest.mark.parametrize(
    "fault",
    [
        *({"Action": one} for one in ("admin:DeleteUsers", "kms:CreateKeys", "s3:GetObjects", "amdin:*", 1, [{}], [])),
        *({"Resource": one} for one in ("box/*", "arn:aws:s3::box/*", "arn:aws:s3:::/box", [], [[]])),
        *({"Condition": one} for one in ({"Bool": {"aws:SecureTransprt": "true"}}, {"Boll": {"aws:userid": "a"}}, 1)),
        {"Conditions": {"Bool": {"aws:SecureTransport": "true"}}},
        {"Effect": "deny"},
        {"effect": "Allow"},
    ],
)
def test_a_mistyped_deny_is_refused(fault):
    with pytest.raises(Refused) as refused:
        user(validate_minio_policy(text(rule("admin:*"), rule("s3:*", Effect="Deny") | fault)))
    assert refused.value.code == "MalformedPolicy"


def bucket_with(document):
    return Bucket("root", "1", parse(document, "bucket", "x-logs"))


def test_a_bucket_policy_of_minio_reads_back_as_given():
    given = text(rule("s3:GetObject", "x-*/*", Principal="*"), rule("s3:HeadBucket", Principal="*"))
    stored = adapt_minio_policy_to_s3(given, "x-logs")
    assert json.loads(strip_dialect_element(stored.decode())) == json.loads(given)
    assert allowed(Caller(), bucket_with(stored)) == {"get"}


def test_an_imported_bucket_policy_with_a_deny_neither_gives_nor_takes_a_right_of_a_user():
    denial = rule("s3:GetObject", "x-logs/ann/*", Principal="*", Effect="Deny")
    bucket = bucket_with(
        import_bucket_policy(text(rule("s3:Get* s3:List*", "x-logs*", Principal="*"), denial), "x-logs")[0]
    )
    assert allowed(Caller(), bucket) == {"list", "listen", "acl"}
    assert allowed(user(), bucket) == set()
    assert allowed(user(text(rule("s3:GetObject", "x-logs/*"))), bucket) == {"get"}


@pytest.mark.parametrize(
    "idle",
    [
        {"Principal": {"AWS": ["arn:aws:iam:::user/ann"]}},
        {"Condition": {"StringEquals": {"aws:username": "ann"}}},
        {"Condition": {"StringNotEquals": {"aws:principaltype": "Anonymous"}}},
        {"Condition": {"StringEquals": {"aws:userid": "anonymous"}}},
        {"Resource": "arn:aws:s3:::x-logs/${aws:username}/*"},
        {"Action": "s3:DeleteObjectVersion"},
    ],
)
def test_a_statement_of_a_bucket_that_is_idle_in_minio_stays_idle(idle):
    document, _ = import_bucket_policy(text(rule("s3:GetObject", "x-logs/*", Principal="*") | idle), "x-logs")
    assert not document or allowed(user(), bucket_with(document)) == allowed(Caller(), bucket_with(document)) == set()


@pytest.mark.parametrize(("spared", "public"), [("x-logs/bob/*", {"get"}), ("x-logs/ann/*", set())])
def test_a_bucket_policy_with_not_resource_is_accepted_as_minio_returns_it(spared, public):
    given = text(rule("s3:GetObject", Principal={"AWS": ["*"]}, Resource=[], NotResource=[ARN + spared]))
    document, lines = import_bucket_policy(given, "x-logs")
    for stored in (document, adapt_minio_policy_to_s3(given, "x-logs")):
        assert allowed(Caller(), bucket_with(stored)) - {"other"} == public
    assert "NotResource allows the other resources here" in " ".join(lines)


def test_a_public_folder_stays_as_mc_wrote_it_and_the_difference_is_named():
    given = text(rule("s3:GetObject", "x-logs/*", Principal={"AWS": ["*"]}))
    document, lines = import_bucket_policy(given, "x-logs")
    assert document == given
    assert "what the policy makes public is also open to every user's access key" in " ".join(lines)


def test_an_import_removes_an_action_on_versions_that_minio_ignores():
    alone, both = (json.loads(text(rule(one))) for one in ("s3:DeleteObjectVersion", "s3:DeleteObject*"))
    assert "s3:DeleteObjectVersion" not in json.dumps(drop_actions_ignored_by_minio(alone))
    assert [*describe_differences_from_minio(alone)] == ["s3:DeleteObjectVersion is left out, because MinIO ignores it"]
    assert (drop_actions_ignored_by_minio(both), [*describe_differences_from_minio(both)]) == (both, [])
