"""Access control lists in headers and documents."""

import pytest

from api.core.access.policies.decision import Caller
from api.core.access.principal import Principal
from api.protocols.s3.formats.acl import RequestedAcl, UnresolvedGrant, parse_acl, parse_acl_headers, write_acl
from api.protocols.s3.formats.owners import owner_element
from cluster.errors import Refused
from metaraft.protocol.iam.model import GRANTS_MAX, Grant
from tests.api.refusals import raises_code

ALICE = Principal("a1", "user", "Alice & Co")
GROUP = "http://acs.amazonaws.com/groups/global/AllUsers"


def policy(*grants: str, owner: str = "<Owner><ID>a1</ID></Owner>") -> str:
    return f"<AccessControlPolicy>{owner}<AccessControlList>{''.join(grants)}</AccessControlList></AccessControlPolicy>"


def grant(kind: str, grantee: str, permission: str) -> str:
    instance = 'xmlns:xsi="http://www.w3.org/2001/XMLSchema-instance"'
    return (
        f'<Grant><Grantee {instance} xsi:type="{kind}">{grantee}</Grantee><Permission>{permission}</Permission></Grant>'
    )


OWN = grant("CanonicalUser", "<ID>a1</ID>", "FULL_CONTROL")


def test_the_acl_document_is_like_s3s_and_can_be_written_back() -> None:
    document = write_acl("a1", (Grant("a1", "FULL_CONTROL"), Grant("b2", "READ_ACP"), Grant(GROUP, "READ")), ALICE)
    instance = b'xmlns:xsi="http://www.w3.org/2001/XMLSchema-instance" xsi:type='
    assert document == (
        b'<?xml version="1.0" encoding="UTF-8"?>\n'
        b'<AccessControlPolicy xmlns="http://s3.amazonaws.com/doc/2006-03-01/">'
        b"<Owner><ID>a1</ID><DisplayName>Alice &amp; Co</DisplayName></Owner><AccessControlList><Grant>"
        b"<Grantee " + instance + b'"CanonicalUser"><ID>a1</ID><DisplayName>Alice &amp; Co</DisplayName></Grantee>'
        b"<Permission>FULL_CONTROL</Permission></Grant><Grant>"
        b"<Grantee " + instance + b'"CanonicalUser"><ID>b2</ID></Grantee><Permission>READ_ACP</Permission></Grant>'
        b"<Grant><Grantee " + instance + b'"Group"><URI>' + GROUP.encode() + b"</URI></Grantee>"
        b"<Permission>READ</Permission></Grant></AccessControlList></AccessControlPolicy>"
    )
    owner, requested = parse_acl(document)
    assert owner == "a1"
    assert requested.grants == (
        ("CanonicalUser", "a1", "FULL_CONTROL"),
        ("CanonicalUser", "b2", "READ_ACP"),
        ("Group", GROUP, "READ"),
    )


def test_the_display_name_of_another_owner_is_not_disclosed() -> None:
    assert b"Alice" not in write_acl("b2", (Grant("b2", "READ"),), ALICE)


@pytest.mark.parametrize(
    "document",
    [
        "",
        "<AccessControlPolicy",
        "<Other/>",
        "<AccessControlPolicy/>",
        policy(OWN, owner=""),
        policy(OWN, owner="<Owner/>"),
        policy("<Right/>"),
        policy("<Grant/>"),
        policy("<Grant><Grantee><ID>a1</ID></Grantee><Permission>READ</Permission></Grant>"),
        policy(grant("Robot", "<ID>a1</ID>", "FULL_CONTROL")),
        policy(grant("CanonicalUser", "<ID>a1</ID>", "EVERYTHING")),
        policy(grant("CanonicalUser", "<URI>a1</URI>", "FULL_CONTROL")),
        policy(OWN) + "x",
        policy(*[OWN] * (GRANTS_MAX + 1)),
    ],
)
def test_an_invalid_acl_document_is_malformed(document: str) -> None:
    with raises_code(Refused, "MalformedACLError"):
        parse_acl(document.encode())


HEADERS: list[tuple[dict[str, str], RequestedAcl | None]] = [
    ({}, None),
    ({"x-amz-acl": "public-read"}, RequestedAcl("public-read")),
    ({"x-amz-grant-read": ""}, RequestedAcl()),
    (
        {"x-amz-grant-full-control": 'id="a1", emailAddress="a@b.example"', "x-amz-grant-read-acp": f"uri={GROUP}"},
        RequestedAcl(
            "",
            (
                UnresolvedGrant("CanonicalUser", "a1", "FULL_CONTROL"),
                UnresolvedGrant("AmazonCustomerByEmail", "a@b.example", "FULL_CONTROL"),
                UnresolvedGrant("Group", GROUP, "READ_ACP"),
            ),
        ),
    ),
]


@pytest.mark.parametrize(("headers", "requested"), HEADERS)
def test_headers_have_a_canned_list_or_grants(headers: dict[str, str], requested: RequestedAcl | None) -> None:
    assert parse_acl_headers(headers) == requested


@pytest.mark.parametrize(
    ("headers", "code"),
    [
        ({"x-amz-acl": "public"}, "InvalidArgument"),
        ({"x-amz-acl": ""}, "InvalidArgument"),
        ({"x-amz-acl": "private", "x-amz-grant-read": "id=a1"}, "InvalidRequest"),
        ({"x-amz-grant-read": "a1"}, "InvalidArgument"),
        ({"x-amz-grant-read": "name=a1"}, "InvalidArgument"),
        ({"x-amz-grant-read": 'id="a1'}, "InvalidArgument"),
        ({"x-amz-grant-read": "id=a1 id=b2"}, "InvalidArgument"),
        ({"x-amz-grant-read": ",".join(["id=a1"] * (GRANTS_MAX + 1))}, "MalformedACLError"),
    ],
)
def test_invalid_headers_are_refused(headers: dict[str, str], code: str) -> None:
    with raises_code(Refused, code):
        parse_acl_headers(headers)


def test_an_owner_does_not_get_the_name_of_a_user_in_its_account() -> None:
    app = Principal("a1", "user", "app", identity=Caller("user", "a1"))
    assert owner_element("a1", app) == "<Owner><ID>a1</ID></Owner>"
