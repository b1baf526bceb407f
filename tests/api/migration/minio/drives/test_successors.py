"""The reader of users follows what a running MinIO or Silo obeys, and refuses the fields that it does not know."""

import hmac
import json
from base64 import urlsafe_b64encode

import msgspec
import pytest

from api.migration.minio.drives.survey import scan_minio_drives
from api.migration.minio.drives.system_files import parse_bucket_settings
from api.migration.minio.drives.users import plan_users
from api.migration.minio.drives.volume import Volume
from api.migration.minio.takeover.plan import require_no_objects_in_other_cluster
from cluster.errors import Refused
from cluster.local.takeover import refuse_minio_data
from metaraft.protocol.level_limits import RAISED_LIMITS
from tests.api.refusals import raises_code
from tests.minio_volumes.plain_files import write

EARLIER, DELETED, LATER = (f"2026-10-02T12:00:00.00000000{number}Z" for number in (1, 2, 3))
READING = {
    "Version": "2012-10-17",
    "Statement": [{"Effect": "Allow", "Action": "s3:GetObject", "Resource": "arn:aws:s3:::a/*"}],
}
LDAP = {"MINIO_IDENTITY_LDAP_SERVER_ADDR": "directory:636"}
FORMAT = {"version": "1", "format": "fs", "id": "plain-files", "fs": {"version": "2"}}


def user(**more):
    return {"version": 1, "credentials": {"secretKey": "the-secret", "status": "on"}, **more}


def key(parent, **claims):
    payload = urlsafe_b64encode(json.dumps({"parent": parent, "sa-policy": "inherited-policy"} | claims).encode())
    signed = b"head." + payload.rstrip(b"=")
    token = signed + b"." + urlsafe_b64encode(hmac.digest(b"the-secret", signed, "sha512")).rstrip(b"=")
    return {
        "version": 1,
        "credentials": {"secretKey": "the-secret", "parentUser": parent, "sessionToken": token.decode()},
    }


@pytest.fixture
def volume(tmp_path):
    """Returns a function that makes a volume with these files about users."""

    def make(files, variables=None):
        write(tmp_path / ".minio.sys/format.json", json.dumps(FORMAT).encode())
        for name, content in files.items():
            write(tmp_path / ".minio.sys/config/iam" / name, json.dumps(content).encode())
        return Volume([tmp_path], variables or {})

    return make


def test_what_silo_has_deleted_or_revoked_gives_no_right(volume):
    grants = {"ann": EARLIER, "bob": LATER, "gone": LATER}
    files = {
        "users/ann/identity.json": user(revokedBefore=DELETED),
        "users/bob/identity.json": user(revokedBefore=DELETED),
        "users/gone/identity.json": {"version": 1, "deleted": True, "revokedBefore": DELETED, "credentials": {}},
        "groups/staff/members.json": {"version": 1, "members": [*grants], "memberGrants": grants},
        "groups/again/members.json": {"members": ["bob"], "memberGrants": {"bob": LATER}, "revokedBefore": LATER},
        "groups/old/members.json": {"version": 1, "deleted": True, "members": None},
        "policies/old/policy.json": {"Version": 1, "deleted": True, "Policy": {"Version": "", "Statement": None}},
        "policydb/users/ann.json": {"policy": "readwrite", "updatedAt": DELETED},
        "policydb/users/bob.json": {"policy": "readonly", "updatedAt": LATER},
        "policydb/groups/staff.json": {"policy": "readwrite", "deleted": True},
        "service-accounts/before/identity.json": key("ann"),
        "service-accounts/after/identity.json": key("ann", siloParentRevocation=DELETED),
        "service-accounts/of-gone/identity.json": key("gone", siloParentRevocation=DELETED),
    }
    plan = plan_users(volume(files), "root")
    assert (plan.losses, {*plan.keys}, plan.export.policies) == ({}, {"ann", "bob", "after"}, {})
    assert {name: one.members for name, one in plan.export.groups.items()} == {"staff": ("bob",), "again": ()}
    assert (plan.export.user_policies, plan.export.group_policies) == ({"bob": ("readonly",)}, {})
    assert "Unlike Silo" in plan.notes["permissions granted by all policies"]


@pytest.mark.parametrize(
    ("file", "content", "lost"),
    [
        ("users/ann/identity.json", user(lockedOut=True), "user ann"),
        ("users/ann/identity.json", user(credentials={"secretKey": "the-secret", "lockedOut": "yes"}), "user ann"),
        ("groups/staff/members.json", {"members": ["ann"], "lockedOut": ["ann"]}, "group staff"),
        ("policies/own/policy.json", {"Version": 1, "Policy": READING, "lockedOut": 1}, "policy own"),
        ("policydb/users/ann.json", {"policy": "readwrite", "lockedOut": LATER}, "policies of user ann"),
        ("service-accounts/app/identity.json", key("root", lockedOut=True), "key app"),
    ],
)
def test_an_unknown_field_with_a_value_is_a_loss_with_its_name(volume, file, content, lost):
    assert "lockedOut" in plan_users(volume({file: content}), "root").losses[lost]


def test_an_unknown_field_without_a_value_changes_nothing(volume):
    found = user(lockedOut=False, lockedAt="0001-01-01T00:00:00Z")
    assert plan_users(volume({"users/ann/identity.json": found}), "root").users == ["ann"]


def test_unknown_fields_of_a_drive_and_of_a_bucket_are_named(tmp_path):
    fields = {"Name": "a", "CorsConfigXML": b"<CORSConfiguration/>", "CorsConfigUpdatedAt": 1, "Closed": True, "Off": 0}
    found = parse_bucket_settings(lambda _: b"\1\0\1\0" + msgspec.msgpack.encode(fields))
    assert found == ({"cors": b"<CORSConfiguration/>"}, ("Closed",))
    write(tmp_path / ".minio.sys/format.json", json.dumps(FORMAT | {"escaping": "v2"}).encode())
    with pytest.raises(Refused, match="unknown field 'escaping'"):
        Volume([tmp_path], {})


@pytest.mark.parametrize(
    ("variables", "root", "has_dn", "outcome"),
    [
        (LDAP, "root", False, "notes"),
        (LDAP | {"MINIO_IDENTITY_LDAP_ENABLE": "off"}, "root", True, "keys"),
        ({}, "root", True, "keys"),
        (LDAP, "", False, "notes"),
        ({}, "", True, "losses"),
        ({}, "", False, "keys"),
    ],
)
def test_own_users_stay_locked_out_if_minio_uses_ldap_or_may_do_so(volume, variables, root, has_dn, outcome):
    files = {"users/ann/identity.json": user(), "service-accounts/app/identity.json": key("ann")}
    files |= {"policydb/groups/cn=staff,dc=x.json": {"policy": "readonly"}} if has_dn else {}
    plan = plan_users(volume(files, variables), root)
    assert {name.split()[-1] for name in getattr(plan, outcome)} == {"ann", "app"}
    assert bool(plan.keys) == (outcome == "keys")


def test_a_replaced_built_in_policy_is_kept_or_barred(volume):
    unknown = {"Statement": [READING["Statement"][0] | {"Condition": {"Bool": {"s3:unknown": "true"}}}]}
    files = {"policies/readwrite/policy.json": {"Policy": READING}, "policies/readonly/policy.json": unknown}
    plan = plan_users(volume(files), "root")
    assert ({*plan.policies}, plan.policies_needing_placeholder) == ({"readwrite"}, ["readonly"])


@pytest.mark.parametrize("name", ["Team", "AdministratorAccess"])
def test_a_role_policy_that_only_this_cluster_would_find_is_a_loss(volume, name):
    values = {"CONFIG_URL": "https://login/.well-known/openid-configuration", "CLIENT_ID": "a", "ROLE_POLICY": name}
    variables = {f"MINIO_IDENTITY_OPENID_{one}": value for one, value in values.items()}
    found = scan_minio_drives(volume({"policies/team/policy.json": READING}, variables))
    assert [*found.losses.first] == [f"the role policy {name} of https://login"]


def test_a_volume_that_rustfs_has_used_is_refused(tmp_path, volume):
    (tmp_path / ".rustfs.sys").mkdir()
    with raises_code(Refused, "UnknownFormat"):
        refuse_minio_data([tmp_path])
    with raises_code(Refused, "UnknownFormat"):
        volume({})


def test_a_takeover_is_refused_after_a_move_whose_cluster_is_missing(tmp_path):
    write(tmp_path / ".minio.sys/moved-to-trilith.json", b"{}")
    with raises_code(Refused, "FolderNotEmpty"):
        require_no_objects_in_other_cluster([tmp_path])


def test_the_plan_lists_what_the_new_cluster_would_refuse(volume, tmp_path, monkeypatch):
    limits = RAISED_LIMITS._replace(attached_policies=2, user_groups=1, user_keys=1)
    monkeypatch.setattr("api.migration.minio.users.limits.RAISED_LIMITS", limits)
    monkeypatch.setattr("api.migration.minio.drives.survey.BUCKETS_MAX", 1)
    denying = READING | {"Statement": [READING["Statement"][0] | {"Effect": "Deny"}]}
    files = {f"users/{name}/identity.json": user() for name in ("Ann", "ann", "bob", "carl")} | {
        "policies/no reading/policy.json": {"Version": 1, "Policy": denying},
        "policydb/users/bob.json": {"policy": "readonly,writeonly,readwrite"},
        "policydb/users/carl.json": {"policy": "readwrite,no reading"},
        "groups/one/members.json": {"members": ["bob"]},
        "groups/two/members.json": {"members": ["bob"]},
        "service-accounts/app/identity.json": key("bob"),
    }
    for name, size in (("first/large", 3000), ("second/small", 2000)):
        write(tmp_path / name, b"x")
        described = {"version": "1.0.2", "meta": {"X-Amz-Meta-A": "v" * size}}
        write(tmp_path / ".minio.sys/buckets" / name / "fs.json", json.dumps(described).encode())
    assert {*scan_minio_drives(volume(files)).losses.first} == {
        *("first/large", "second", "user ann", "policy readwrite of user bob", "member bob of group two", "key app"),
        *("policy no reading", "policy no reading of user carl", "key carl"),
    }
    assert "first/large" not in scan_minio_drives(volume(files), users=False).losses.first  # its limit may be higher
