"""Users of a MinIO cluster are created with the same keys and permissions."""

import json
import zipfile
from dataclasses import replace
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner

from api.cli.main import main
from api.client.s3 import S3Client, call_iam
from api.core.access.external import decode_external_user
from api.core.access.policies.minio import ADMINISTRATOR_POLICY_ARN
from api.migration.minio.users.export import ExportedKey, ExportedUser, IamExport, read_iam_export
from api.migration.minio.users.plan import UserPlan
from cluster.errors import Refused
from tests.api.migration.importing.between_clusters import blocking
from tests.api.refusals import raises_code
from tests.api.served_cluster import served
from tests.api.whole_cluster import ACCESS, SECRET
from tests.minio_volumes.importing import with_target
from trilith._client.settings import ConnectionSettings

LISTING = {"Effect": "Allow", "Action": "s3:List*", "Resource": "arn:aws:s3:::*"}
ASSETS: dict[str, Any] = {
    "policies": {
        "consoleAdmin": {
            "Version": "2012-10-17",
            "Statement": [
                {"Effect": "Allow", "Action": ["admin:*"]},
                {"Effect": "Allow", "Action": ["kms:*"]},
                {"Effect": "Allow", "Action": ["s3:*"], "Resource": ["arn:aws:s3:::*"]},
            ],
        },
        "diagnostics": {"Version": "2012-10-17", "Statement": [{"Effect": "Allow", "Action": ["admin:ServerInfo"]}]},
        "readonly": {
            "Version": "2012-10-17",
            "Statement": [
                {
                    "Effect": "Allow",
                    "Action": ["s3:GetBucketLocation", "s3:GetObject"],
                    "Resource": ["arn:aws:s3:::*"],
                }
            ],
        },
        "box-writer": {
            "Version": "2012-10-17",
            "Statement": [{"Effect": "Allow", "Action": ["s3:PutObject"], "Resource": ["arn:aws:s3:::box/*"]}],
        },
    },
    "users": {
        "backup-user": {"secretKey": "backup-secret", "status": "enabled"},
        "reader": {"secretKey": "reader-secret", "status": "enabled"},
        "retired": {"secretKey": "retired-secret", "status": "disabled"},
        "a user": {"secretKey": "spaces-secret", "status": "enabled"},
    },
    "groups": {
        "staff": {"version": 1, "status": "enabled", "members": ["reader"], "updatedAt": "2024-04-23T21:34:43Z"}
    },
    "svcaccts": {
        "u4ccRswj62HV3Ifwima7": {
            "parent": "minioadmin",
            "accessKey": "u4ccRswj62HV3Ifwima7",
            "secretKey": "ZoEoZdLlzVbOlT9rbhD7ZN7TLyiYXSAlB79uGEge",
            "groups": None,
            "claims": {"accessKey": "u4ccRswj62HV3Ifwima7", "parent": "minioadmin", "sa-policy": "inherited-policy"},
            "sessionPolicy": None,
            "status": "on",
            "name": "app",
            "description": "",
            "expiration": "1970-01-01T00:00:00Z",
        },
        "LISTER0123456789": {
            "parent": "backup-user",
            "accessKey": "LISTER0123456789",
            "secretKey": "lister-secret",
            "claims": {"parent": "backup-user", "sa-policy": "embedded-policy"},
            "sessionPolicy": {"Version": "2012-10-17", "Statement": [LISTING]},
            "status": "on",
        },
        "LDAP0123456789": {
            "parent": "uid=ann,dc=min,dc=io",
            "secretKey": "ldap-secret",
            "claims": {"ldapUser": "uid=ann,dc=min,dc=io", "ldapUsername": "ann"},
            "status": "on",
        },
    },
    "user_mappings": {"backup-user": {"version": 0, "policy": "consoleAdmin,box-writer"}},
    "group_mappings": {"staff": {"version": 0, "policy": "readonly"}},
    "stsuser_mappings": {"uid=dillon,dc=min,dc=io": {"version": 0, "policy": "consoleAdmin"}},
}


@pytest.fixture(autouse=True)
def _without_ldap(monkeypatch):
    monkeypatch.setenv("MINIO_IDENTITY_LDAP_ENABLE", "off")


@pytest.fixture
def export(tmp_path: Path) -> Path:
    return write_export(tmp_path / "minio-iam-info.zip", ASSETS)


@pytest.fixture
async def operator(cluster, monkeypatch):
    """The operator port, for commands with the root key."""
    monkeypatch.setenv("AWS_ACCESS_KEY_ID", ACCESS)
    monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", SECRET)
    async with served(cluster, operator=True) as access:
        yield access


def write_export(path: Path, assets: dict[str, Any]) -> Path:
    with zipfile.ZipFile(path, "w") as archive:
        for name, content in assets.items():
            archive.writestr(f"iam-assets/{name}.json", json.dumps(content))
    return path


def allowed(access: ConnectionSettings, key: str, secret: str, method: str, path: str) -> bool:
    with S3Client(replace(access, access_key=key, secret_key=secret)) as client:
        try:
            client.call(method, path).body()
        except Refused as error:
            if error.code != "AccessDenied":
                raise
            return False
        return True


@pytest.mark.slow
@blocking
def test_users_keep_their_keys_and_permissions(
    target: ConnectionSettings, operator: ConnectionSettings, export: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("MINIO_ROOT_USER", "minioadmin")
    line = [str(export), "--endpoint", target.endpoint, "--operator-endpoint", operator.endpoint, "--json"]
    done = CliRunner().invoke(main, ["import", "iam", *line])
    found = json.loads(done.stdout)
    assert found["created"] == {"users": 6, "keys": 6, "groups": 1, "policies": 2}, found
    assert set(found["left_out"]) == {"user a user"}
    assert done.exit_code == 8
    with S3Client(target) as root:
        root.call("PUT", "/box").body()
        root.call("PUT", "/box/x").body()
    backup, reader = ("backup-user", "backup-secret"), ("reader", "reader-secret")
    root_key = ("u4ccRswj62HV3Ifwima7", "ZoEoZdLlzVbOlT9rbhD7ZN7TLyiYXSAlB79uGEge")
    for (key, secret), method, path, expected in (
        (backup, "PUT", "/box/y", True),
        (backup, "GET", "/", True),
        (reader, "GET", "/box/x", True),
        (reader, "PUT", "/box/x", False),
        (root_key, "PUT", "/box/z", True),
        (("LISTER0123456789", "lister-secret"), "GET", "/box", True),
        (("LISTER0123456789", "lister-secret"), "GET", "/box/x", False),
    ):
        assert allowed(target, key, secret, method, path) == expected, (key, method, path)
    with raises_code(Refused, "InvalidAccessKeyId"):
        allowed(target, "retired", "retired-secret", "GET", "/box/x")
    again = json.loads(CliRunner().invoke(main, ["import", "iam", *line]).stdout)
    assert set(again["created"].values()) == {0}
    assert len(again["existing"]) == 15


@blocking
def test_what_is_left_out_gives_nobody_more_permissions(
    target: ConnectionSettings, operator: ConnectionSettings, tmp_path: Path
) -> None:
    deny = {"Effect": "Deny", "Action": ["s3:GetObject", "s3:ListenNotification"], "Resource": "arn:aws:s3:::a/*"}
    names, secret = ["jürgen", "fine", "direct", "member", "odd-member", "off"], "the-secret"
    assets = {
        "policies": {
            "list": {"Statement": [LISTING]},
            "deny": {"Statement": [deny]},
            "refused": {"Statement": [deny | {"Condition": {"Bool": {"s3:unknown": "true"}}}]},
        },
        "users": {name: {"secretKey": secret, "status": "disabled" if name == "off" else "enabled"} for name in names},
        "groups": {"all": {"members": names}, "few": {"members": ["member"]}, "ö": {"members": ["odd-member"]}},
        "svcaccts": {f"of-{name}": {"parent": name, "secretKey": secret} for name in names[1:]},
        "user_mappings": {"direct": {"policy": "refused"}},
        "group_mappings": {"all": {"policy": "deleted,list"}, "few": {"policy": "refused"}, "ö": {"policy": "deny"}},
    }

    file = write_export(tmp_path / "x.zip", assets)
    line = [str(file), "--endpoint", target.endpoint, "--operator-endpoint", operator.endpoint]
    assert CliRunner().invoke(main, ["import", "iam", *line]).exit_code == 8
    for prefix in ("", "of-"):
        assert allowed(target, f"{prefix}fine", secret, "GET", "/")
        assert not allowed(target, "of-off", secret, "GET", "/")
        for name in names[2:-1] if prefix else names[2:]:
            with raises_code(Refused, "InvalidAccessKeyId"):
                allowed(target, prefix + name, secret, "GET", "/")
    notes = json.loads(CliRunner().invoke(main, ["import", "iam", *line, "--json"]).stdout)["left_out"]
    assert notes["tokens of OpenID Connect that name the policy refused"].startswith("they get no permissions")
    assets["policies"]["refused"] = {"Statement": [deny]}
    write_export(file, assets)
    CliRunner().invoke(main, ["import", "iam", *line])
    assert allowed(target, "direct", secret, "GET", "/")


@blocking
def test_a_user_or_group_does_not_get_the_permissions_of_one_that_is_spelt_otherwise(target, operator, tmp_path):
    assets = {
        "policies": {"lister": {"Statement": [LISTING]}},
        "users": {name: {"secretKey": "the-secret", "status": "enabled"} for name in ("ann", "Ann")},
        "groups": {
            name: {"status": "enabled", "members": [member]}
            for name, member in (("dev", "ann"), ("Dev", "ann"), ("ops", "Ann"))
        },
        "user_mappings": {"Ann": {"policy": "lister"}},
        "group_mappings": {"Dev": {"policy": "lister"}, "ops": {"policy": "lister"}},
    }

    file = write_export(tmp_path / "x.zip", assets)
    line = [str(file), "--endpoint", target.endpoint, "--operator-endpoint", operator.endpoint, "--json"]
    left_out = json.loads(CliRunner().invoke(main, ["import", "iam", *line]).stdout)["left_out"]
    assert left_out.keys() == {"user Ann", "group Dev"}
    assert not allowed(target, "ann", "the-secret", "GET", "/")


@pytest.mark.slow
async def test_a_name_that_this_cluster_uses_otherwise_gives_no_permissions(tmp_path):
    assets = {
        "policies": {"mine": {"Statement": [LISTING | {"Action": "s3:GetObject"}]}},
        "users": {name: {"secretKey": "the-secret"} for name in ("ann", "bob")},
        "groups": {"ops": {"members": ["bob"]}},
        "user_mappings": {"bob": {"policy": "mine"}},
    }

    def test(target):
        with S3Client(target.access, service="iam") as client:
            document = json.dumps({"Statement": LISTING})
            call_iam(client, "CreatePolicy", PolicyName="mine", PolicyDocument=document)
            for kind, name in (("User", "ann"), ("Group", "ops")):
                call_iam(client, f"Create{kind}", **{f"{kind}Name": name})
                call_iam(client, f"Attach{kind}Policy", **{f"{kind}Name": name}, PolicyArn=ADMINISTRATOR_POLICY_ARN)
        code, report = target.run("iam", write_export(tmp_path / "x.zip", assets), "--json")
        assert (code, {*report["left_out"]}) == (8, {"user ann", "group ops", "policy mine", "policy mine of user bob"})
        assert not allowed(target.access, "bob", "the-secret", "GET", "/")

    await with_target(test, tmp_path)


@pytest.mark.parametrize(
    ("root", "fields", "is_loss"),
    [
        ("another-root", {}, False),
        ("", {}, True),
        ("root", {"expiration": "2001-01-01T00:00:00Z"}, False),
        ("root", {"expiration": "soon"}, True),
        ("root", {"claims": {"sa-policy": "embedded-policy"}}, True),
        ("root", {"claims": {"sessionPolicy": "damaged"}}, True),
        ("root", {"claims": {"ldapUser": "root"}}, True),
        ("root", {"session_policy": {"Version": "2012-10-17", "Statement": []}}, True),
    ],
)
def test_a_key_that_is_dead_or_in_doubt_is_left_out(root, fields, is_loss):
    plan = UserPlan(IamExport(keys={"app": ExportedKey("root", "the-secret", **fields)}), root, datetime.now(UTC))
    assert (plan.keys, [*(plan.losses if is_loss else plan.notes)]) == ({}, ["key app"])


def test_other_files_are_refused_without_showing_their_content(tmp_path: Path) -> None:
    path = tmp_path / "x.zip"
    path.write_bytes(b"PK secret")
    with pytest.raises(Refused, match="not a readable ZIP"):
        read_iam_export(path)
    for name, content in (
        ("a.json", "{}"),
        ("users.json", '{"a": {"secretKey": 987654321}}'),
        ("users.json", "secret"),
    ):
        with zipfile.ZipFile(path, "w") as archive:
            archive.writestr(name, content)
        with pytest.raises(Refused) as refused:
            read_iam_export(path)
        assert "987654321" not in refused.value.message
        assert "secret" not in refused.value.message.replace("secretKey", "")


def test_dns_keep_their_policies_and_keys_of_an_issuer_keep_their_claims():
    claims = {"iss": "https://login", "sub": "17", "aud": ["account"], "azp": "files", "email": "a@x"}
    export = IamExport(
        keys={"app": ExportedKey("hash", "the-secret", claims=claims)},
        group_policies={"cn=ä,dc=x": ("readonly",), "CN=\\c3\\a4, dc=x": ("writeonly",)},
        external={"hash": ("readonly",)},
        unreadable={"policies of group cn=b,dc=x": "damaged"},
    )
    plan = UserPlan(export, "root", datetime.now(UTC))
    assert [one.policies for one in plan.stand_ins.values()] == [("readonly", "writeonly"), None, ()]
    user = decode_external_user(plan.keys["app"].fields["external"])
    assert (user.audience, user.name, user.policies) == ("files", "a@x", ("readonly",))


@blocking
def test_a_repeated_import_adds_nothing_that_was_removed(target, operator, tmp_path):
    secret, names = "the-secret", ("attached", "member", "gone", "keyless")
    assets = {
        "policies": {"list": {"Statement": [LISTING]}, "unused": {"Statement": [LISTING]}},
        "users": {name: {"secretKey": secret, "status": "enabled"} for name in names},
        "groups": {"all": {"status": "enabled", "members": ["member"]}},
        "user_mappings": {"attached": {"policy": "list"}},
        "group_mappings": {"all": {"policy": "list"}},
    }
    file = write_export(tmp_path / "x.zip", assets)

    def imported(*options, code):
        line = [str(file), "--endpoint", target.endpoint, "--operator-endpoint", operator.endpoint, "--json"]
        done = CliRunner().invoke(main, ["import", "iam", *line, *options])
        assert done.exit_code == code, done.output
        return json.loads(done.stdout)

    imported(code=0)
    with S3Client(target, service="iam") as iam:
        arn = call_iam(iam, "GetUser", UserName="gone").find("GetUserResult").find("User").value("Arn")
        policies = arn.replace("user/gone", "policy/")
        call_iam(iam, "DetachUserPolicy", UserName="attached", PolicyArn=f"{policies}list")
        call_iam(iam, "DeletePolicy", PolicyArn=f"{policies}unused")
        call_iam(iam, "RemoveUserFromGroup", UserName="member", GroupName="all")
        for name in ("gone", "keyless"):
            call_iam(iam, "DeleteAccessKey", UserName=name, AccessKeyId=name)
        call_iam(iam, "DeleteUser", UserName="gone")
    assets["users"]["later"] = {"secretKey": secret, "status": "enabled"}
    write_export(file, assets)
    again = imported(code=8)
    assert again["created"] == {"users": 1, "keys": 1, "groups": 0, "policies": 0}
    assert {what for what, why in again["left_out"].items() if "--copy-deleted" in why} == {
        "policy list of user attached",
        "member member of group all",
        "policy unused",
        "user gone",
        "key keyless",
    }
    assert not any(allowed(target, name, secret, "GET", "/") for name in ("attached", "member"))
    assert imported("--copy-deleted", code=0)["created"] == {"users": 1, "keys": 2, "groups": 0, "policies": 1}
    assert all(allowed(target, name, secret, "GET", "/") for name in ("attached", "member"))


@pytest.mark.parametrize(
    ("of_user", "of_key", "is_wider"),
    [
        ({"Action": "s3:ListBucket"}, {"Action": "s3:ListBucketVersions"}, True),
        ({"Action": "s3:ListBucketVersions"}, {"Action": "s3:ListBucket"}, True),
        ({"NotAction": "s3:ListBucket"}, {"Action": "s3:ListBucket"}, True),
        ({"Action": "s3:ListBucket"}, {"Action": "s3:ListBucket"}, False),
        ({"Action": "s3:List*"}, {"Action": "s3:ListBucketVersions"}, False),
        ({"Action": "s3:ListBucket"}, {"Action": "s3:*"}, False),
        ({"Action": [7, None, "[", ""]}, {"Action": "s3:ListBucket"}, False),
    ],
)
def test_a_key_that_lists_versions_only_with_both_policies_together_counts_as_wider(of_user, of_key, is_wider):
    user, key = ({"Statement": [{"Effect": "Allow", "Resource": "arn:aws:s3:::*"} | one]} for one in (of_user, of_key))
    export = IamExport(
        policies={"lister": user},
        users={"ann": ExportedUser("the-secret", "enabled")},
        user_policies={"ann": ("lister",)},
        keys={"app": ExportedKey("ann", "the-secret", session_policy=key)},
    )
    plan = UserPlan(export, "root", datetime.now(UTC))
    assert "app" in plan.keys
    assert [*plan.widened] == ["key app"] * is_wider
