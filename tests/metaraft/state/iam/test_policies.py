"""Managed and inline policies, and what applies to an identity."""

import msgspec
import pytest

from metaraft.protocol.iam.commands import (
    AttachPolicy,
    ChangeAccessKey,
    ChangePolicyVersion,
    CreatePolicyVersion,
    DeleteEntity,
    ReplaceSealedSecrets,
    ReportKeyUse,
    SetBoundary,
    SetInlinePolicy,
    SetMembership,
)
from metaraft.protocol.iam.model import AWS_ACCOUNT, Entity, KeyUse
from metaraft.protocol.iam.queries import (
    AppliedPolicy,
    EntitiesFound,
    EntityFound,
    GetEntity,
    GetIdentity,
    GetPolicyDocument,
    GetRoleIdentity,
    IdentityFound,
    ListEntityMembers,
    PolicyDocumentFound,
    RoleIdentityFound,
)
from metaraft.protocol.results import Failed
from tests.metaraft.metadata import Metadata
from tests.metaraft.state.iam.entities import done, entity, policy, with_account

BEN, DEV, WEB = entity("user", "ben"), entity("group", "dev"), entity("role", "web")
READ, WRITE = entity("policy", "read"), entity("policy", "write")


def document(metadata: Metadata, place: Entity, inline: str = "", number: int = 0) -> tuple[str, int] | str:
    answer = metadata.ask(GetPolicyDocument(place, inline, number))
    if isinstance(answer, Failed):
        return answer.code
    assert isinstance(answer, PolicyDocumentFound)
    return answer.document, answer.number


def identity(metadata: Metadata, access_key: str = "AKben") -> IdentityFound:
    answer = metadata.ask(GetIdentity(access_key))
    assert isinstance(answer, IdentityFound)
    return answer


def test_one_read_has_all_policies_that_apply_to_an_access_key() -> None:
    metadata = with_account()
    done(
        metadata,
        SetMembership(BEN.account, "dev", "ben"),
        SetInlinePolicy(BEN, "own", "inline of ben"),
        SetInlinePolicy(DEV, "own", "inline of dev"),
        AttachPolicy(BEN, READ),
        AttachPolicy(DEV, WRITE),
        AttachPolicy(DEV, READ),
        SetBoundary(BEN, WRITE),
        ChangeAccessKey("AKben", policy="narrow"),
    )
    found = identity(metadata)
    assert found.policies == (
        AppliedPolicy("own", "inline of ben", BEN),
        AppliedPolicy("read", "document of read", BEN, READ),
        AppliedPolicy("own", "inline of dev", DEV),
        AppliedPolicy("write", "document of write", DEV, WRITE),
        AppliedPolicy("read", "document of read", DEV, READ),
    )
    assert found.boundary == AppliedPolicy("write", "document of write", BEN, WRITE)
    assert (found.key.policy, found.user.account_id) == ("narrow", BEN.account)
    assert identity(metadata, "AKann").policies == ()


def test_a_role_is_found_by_its_id() -> None:
    metadata = with_account()
    done(metadata, AttachPolicy(WEB, READ), SetBoundary(WEB, READ))
    found = metadata.ask(GetRoleIdentity("R-web"))
    assert isinstance(found, RoleIdentityFound)
    assert (found.role.name, [one.name for one in found.policies], found.boundary) == (
        "web",
        ["read"],
        found.policies[0],
    )
    assert isinstance(metadata.ask(GetRoleIdentity("web")), Failed)
    assert isinstance(metadata.ask(GetRoleIdentity("")), Failed)


def test_the_default_version_of_a_policy_applies() -> None:
    metadata = with_account()
    done(metadata, AttachPolicy(BEN, READ), CreatePolicyVersion(READ, "second"))
    assert identity(metadata).policies[0].document == "document of read"
    done(metadata, ChangePolicyVersion(READ, 2))
    assert identity(metadata).policies[0].document == "second"
    done(metadata, CreatePolicyVersion(READ, "third", default=True), ChangePolicyVersion(READ, 1, delete=True))
    assert identity(metadata).policies[0].document == "third"
    assert [document(metadata, READ, number=number) for number in (0, 1, 2)] == [
        ("third", 3),
        "NoSuchEntity",
        ("second", 2),
    ]
    assert metadata.code(ChangePolicyVersion(READ, 3, delete=True)) == "DeleteConflict"
    assert metadata.code(ChangePolicyVersion(READ, 1)) == "NoSuchEntity"


def test_a_policy_has_at_most_five_versions_and_numbers_are_not_reused() -> None:
    metadata = with_account()
    done(metadata, *(CreatePolicyVersion(READ, "next") for _ in range(4)))
    assert metadata.code(CreatePolicyVersion(READ, "next")) == "LimitExceeded"
    assert metadata.code(DeleteEntity(READ)) == "DeleteConflict"
    done(metadata, ChangePolicyVersion(READ, 5, delete=True), CreatePolicyVersion(READ, "sixth"))
    found = metadata.ask(GetEntity(READ))
    assert isinstance(found, EntityFound)
    assert [version.number for version in found.policy.versions] == [1, 2, 3, 4, 6]


def test_a_policy_knows_what_it_is_attached_to() -> None:
    metadata = with_account()
    done(metadata, AttachPolicy(BEN, READ), AttachPolicy(DEV, READ), AttachPolicy(WEB, READ), SetBoundary(WEB, READ))
    found = metadata.ask(ListEntityMembers(READ))
    assert isinstance(found, EntitiesFound)
    assert [one.name for one in (*found.users, *found.groups, *found.roles)] == ["ben", "dev", "web"]
    first = metadata.ask(ListEntityMembers(READ, limit=1))
    assert isinstance(first, EntitiesFound)
    assert [one.name for one in first.groups] == ["dev"]
    rest = metadata.ask(ListEntityMembers(READ, after=first.next_after))
    assert isinstance(rest, EntitiesFound)
    assert ([one.name for one in (*rest.users, *rest.roles)], rest.next_after) == (["ben", "web"], None)
    boundaries = metadata.ask(ListEntityMembers(READ, boundaries=True))
    assert isinstance(boundaries, EntitiesFound)
    assert [one.name for one in (*boundaries.users, *boundaries.roles)] == ["web"]


def test_policies_of_aws_can_be_attached_in_every_account_and_others_cannot() -> None:
    metadata = with_account()
    done(metadata, policy("ReadOnly", account=AWS_ACCOUNT), policy("foreign", account="operator"))
    done(metadata, AttachPolicy(BEN, Entity("policy", AWS_ACCOUNT, "ReadOnly")))
    assert metadata.code(AttachPolicy(BEN, Entity("policy", "operator", "foreign"))) == "NoSuchEntity"
    assert metadata.code(SetBoundary(BEN, Entity("policy", "operator", "foreign"))) == "NoSuchEntity"


def test_a_boundary_is_replaced_and_removed() -> None:
    metadata = with_account()
    done(metadata, SetBoundary(BEN, READ), SetBoundary(BEN, WRITE), DeleteEntity(READ), SetBoundary(BEN, None))
    assert metadata.code(SetBoundary(BEN, None)) == "NoSuchEntity"
    assert metadata.code(SetBoundary(DEV, WRITE)) == "BadEntity"


def test_an_identity_whose_policies_exceed_one_response_is_denied(monkeypatch: pytest.MonkeyPatch) -> None:
    metadata = with_account()
    monkeypatch.setattr("metaraft.query.identities.IDENTITY_BYTES_MAX", 1000)
    done(metadata, AttachPolicy(BEN, READ))
    assert len(metadata.ask(GetIdentity("AKben")).policies) == 1
    done(metadata, AttachPolicy(BEN, WRITE))
    assert metadata.ask(GetIdentity("AKben")).code == "AccessDenied"


@pytest.mark.parametrize(("level", "most"), [(6, 10), pytest.param(7, 1000, marks=pytest.mark.slow)])
def test_attached_policies_are_limited_and_attached_once(level: int, most: int) -> None:
    metadata = with_account(level)
    done(metadata, *(policy(f"p{number}") for number in range(most + 1)))
    done(metadata, *(AttachPolicy(BEN, entity("policy", f"p{number}")) for number in range(most)))
    assert metadata.code(AttachPolicy(BEN, entity("policy", f"p{most}"))) == "LimitExceeded"
    done(metadata, AttachPolicy(BEN, entity("policy", "p9")))
    done(metadata, AttachPolicy(BEN, entity("policy", "p9"), attached=False))
    assert metadata.code(AttachPolicy(BEN, entity("policy", "p9"), attached=False)) == "NoSuchEntity"
    assert metadata.code(AttachPolicy(READ, WRITE)) == "BadEntity"


@pytest.mark.parametrize(("place", "limit"), [(BEN, 2048), (DEV, 5120), (WEB, 10_240)])
def test_inline_policies_share_a_quota_without_their_white_space(place: Entity, limit: int) -> None:
    metadata = with_account()
    done(metadata, SetInlinePolicy(place, "a", "x" * (limit - 10)), SetInlinePolicy(place, "b", " x\n" * 10))
    assert metadata.code(SetInlinePolicy(place, "c", "x")) == "LimitExceeded"
    assert metadata.code(SetInlinePolicy(place, "b", " " * 4 * limit)) == "LimitExceeded"
    done(metadata, SetInlinePolicy(place, "a", "x" * (limit - 11)), SetInlinePolicy(place, "c", "y"))
    assert document(metadata, place, "c") == ("y", 0)
    assert document(metadata, place, "d") == document(metadata, place) == "NoSuchEntity"
    assert metadata.code(SetInlinePolicy(place, "d", None)) == "NoSuchEntity"
    assert metadata.code(SetInlinePolicy(place, "", "{}")) == "BadEntity"


def test_the_size_of_managed_policies_is_limited() -> None:
    metadata = with_account()
    assert metadata.code(policy("big", "x" * 6145)) == "LimitExceeded"
    assert metadata.code(CreatePolicyVersion(READ, "x" * 6145)) == "LimitExceeded"
    done(metadata, policy("big", "é" * 6144))


def test_the_status_of_an_access_key_changes_and_its_use_is_kept() -> None:
    metadata = with_account()
    done(metadata, ChangeAccessKey("AKben", active=False, expires_ms=5, description="backup", policy="{}"))
    done(metadata, ChangeAccessKey("AKben", active=True, policy=""))
    key = identity(metadata).key
    assert (key.active, key.expires_ms, key.description, key.policy, key.used) == (True, 5, "backup", "", None)
    revision = identity(metadata).access_revision
    done(metadata, ReportKeyUse({"AKben": KeyUse(2 * metadata.now_ms)}))  # from a wrong clock
    done(metadata, ReportKeyUse({"AKben": KeyUse(20, region="eu"), "none": KeyUse(1), "k" * 5000: KeyUse(1)}))
    done(metadata, ReportKeyUse({"AKben": KeyUse(19)}))
    assert identity(metadata).key.used == KeyUse(20, region="eu")
    assert identity(metadata).access_revision == revision
    assert metadata.code(ChangeAccessKey("none", active=False)) == "NoSuchAccessKey"
    assert metadata.code(ChangeAccessKey("AKben", policy="x" * 6145)) == "BadUser"
    assert metadata.code(ReportKeyUse({str(number): KeyUse(1) for number in range(1001)})) == "BadCommand"
    assert metadata.code(ReportKeyUse({"AKben": KeyUse(30, service="x" * 65)})) == "BadCommand"


def test_a_sealed_secret_is_replaced_if_it_is_the_expected_one() -> None:
    metadata = with_account()
    before = identity(metadata)
    present = before.key.sealed_secret
    done(metadata, ReplaceSealedSecrets({"AKben": (b"another", b"new"), "none": (present, b"new")}))
    assert identity(metadata) == before
    done(metadata, ReplaceSealedSecrets({"AKben": (present, b"new")}))
    assert identity(metadata).key == msgspec.structs.replace(before.key, sealed_secret=b"new")
    assert identity(metadata).access_revision == before.access_revision
    many = {str(number): (b"old", b"new") for number in range(1001)}
    assert metadata.code(ReplaceSealedSecrets(many)) == "BadCommand"
    assert metadata.code(ReplaceSealedSecrets({"AKben": (b"new", b"")})) == "BadCommand"
