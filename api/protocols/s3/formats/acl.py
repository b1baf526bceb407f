"""Parses and writes access control lists: `x-amz-acl`, `x-amz-grant-*`, and `AccessControlPolicy` documents. Does no
I/O.

A grantee is a canonical id, an email address or the URI of a group. `api.protocols.s3.permissions.acls` resolves it to
a user or group. Source: S3, 'Access control list (ACL) overview', and the API reference of PutBucketAcl.
"""

import re
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from typing import Literal, NamedTuple, cast, get_args

from api.core.access.policies.acl import CANNED_ACLS
from api.core.access.principal import Principal
from api.protocols.s3.formats.owners import owner_element
from api.protocols.s3.protocol import xml
from api.protocols.s3.protocol.errors import invalid_argument
from cluster.errors import Refused
from metaraft.protocol.iam.model import GRANTS_MAX, Acl, Permission

CANNED = "x-amz-acl"
GRANT = "x-amz-grant-"

_XSI = "http://www.w3.org/2001/XMLSchema-instance"
_PERMISSIONS: tuple[Permission, ...] = get_args(Permission.__value__)
_HEADERS: dict[str, Permission] = {f"{GRANT}{each.lower().replace('_', '-')}": each for each in _PERMISSIONS}

type GranteeKind = Literal["AmazonCustomerByEmail", "CanonicalUser", "Group"]

_GRANTEE_ELEMENTS: dict[str, str] = {"AmazonCustomerByEmail": "EmailAddress", "CanonicalUser": "ID", "Group": "URI"}
"""The XML element that identifies a grantee, for each type of grantee."""

_GRANTEE_KINDS_BY_KEYWORD: dict[str, GranteeKind] = {
    "emailaddress": "AmazonCustomerByEmail",
    "id": "CanonicalUser",
    "uri": "Group",
}
"""The grantee type for each keyword of an `x-amz-grant-*` header."""

_GRANTEE = re.compile(r'\s*(\w+)\s*=\s*(?:"([^"]*)"|([^",\s]+))\s*(?:,|$)')


class UnresolvedGrant(NamedTuple):
    """A grant as the request specifies it, before the grantee is resolved."""

    kind: GranteeKind
    name: str
    permission: Permission


@dataclass(frozen=True, slots=True)
class RequestedAcl:
    """The ACL that a request specifies: either `canned` (one of CANNED_ACLS) or a list of grants, which may be
    empty."""

    canned: str = ""
    grants: tuple[UnresolvedGrant, ...] = ()


def parse_acl_headers(headers: Mapping[str, str]) -> RequestedAcl | None:
    """Parse the ACL headers of a request, or return None if there are none.

    Raises Refused: InvalidRequest if a canned ACL is combined with grants, InvalidArgument for an invalid value.
    """
    canned = headers.get(CANNED)
    given = [name for name in _HEADERS if name in headers]
    if canned is None:
        return (
            RequestedAcl(grants=_join_and_limit_grants(_parse_grant_header(name, headers[name]) for name in given))
            if given
            else None
        )
    if given:
        raise Refused("InvalidRequest", "Specifying both Canned ACLs and Header Grants is not allowed")
    if canned not in CANNED_ACLS:
        raise invalid_argument(CANNED, canned, f"{CANNED} must be one of {', '.join(sorted(CANNED_ACLS))}")
    return RequestedAcl(canned)


def _parse_grant_header(name: str, value: str) -> list[UnresolvedGrant]:
    grants, end = [], 0
    while end < len(value):
        found = _GRANTEE.match(value, end)
        kind = None if found is None else _GRANTEE_KINDS_BY_KEYWORD.get(found[1].lower())
        if found is None or kind is None:
            raise invalid_argument(name, value, 'Argument format not recognized; use the form id="...", uri="..."')
        grants.append(UnresolvedGrant(kind, found[2] or found[3] or "", _HEADERS[name]))
        end = found.end()
    return grants


def _join_and_limit_grants(lists: Iterable[list[UnresolvedGrant]]) -> tuple[UnresolvedGrant, ...]:
    grants = tuple(grant for each in lists for grant in each)
    if len(grants) > GRANTS_MAX:
        raise _malformed_acl_error(f"the ACL has {len(grants)} grants; at most {GRANTS_MAX} are allowed")
    return grants


def parse_acl(body: bytes) -> tuple[str, RequestedAcl]:
    """Parse an `AccessControlPolicy` document, and return its owner's id and its grants. Raises Refused
    (MalformedACLError) if it is invalid."""
    try:
        policy = xml.parse(body, "AccessControlPolicy")
        xml.check_child_names(policy, "Owner", "AccessControlList")
        owner = xml.required_child(xml.required_child(policy, "Owner"), "ID").text
        grants = xml.required_child(policy, "AccessControlList")
        xml.check_child_names(grants, "Grant")
        return owner, RequestedAcl(grants=_join_and_limit_grants([_parse_grant(grant)] for grant in grants.children))
    except Refused as error:
        if error.code != "MalformedXML":
            raise
        raise _malformed_acl_error(error.message) from None


def _parse_grant(grant: xml.Node) -> UnresolvedGrant:
    xml.check_child_names(grant, "Grantee", "Permission")
    grantee, permission = xml.required_child(grant, "Grantee"), xml.required_child(grant, "Permission").text
    kind = grantee.attributes.get("type", "")
    if kind not in _GRANTEE_ELEMENTS:
        raise xml.malformed_error(f"a Grantee's type must be one of {', '.join(_GRANTEE_ELEMENTS)}, not {kind[:40]!r}")
    if permission not in _PERMISSIONS:
        raise xml.malformed_error(f"a Permission must be one of {', '.join(_PERMISSIONS)}, not {permission[:40]!r}")
    name = xml.required_child(grantee, _GRANTEE_ELEMENTS[kind]).text
    return UnresolvedGrant(cast(GranteeKind, kind), name, permission)


def _malformed_acl_error(why: str) -> Refused:
    return Refused("MalformedACLError", why)


def write_acl(owner_id: str, acl: Acl, caller: Principal) -> bytes:
    """Return the `AccessControlPolicy` XML document of a bucket or object."""
    grants = [
        xml.group("Grant", _grantee_to_xml(grant.grantee, caller), xml.element("Permission", grant.permission))
        for grant in acl
    ]
    return xml.document(
        "AccessControlPolicy", [owner_element(owner_id, caller), xml.group("AccessControlList", *grants)]
    )


def _grantee_to_xml(name: str, caller: Principal) -> str:
    if name.startswith("http://"):  # a group URI; canonical ids contain no colon
        kind, inner = "Group", xml.element("URI", name)
    else:
        kind, inner = "CanonicalUser", owner_element(name, caller, "").removeprefix("<>").removesuffix("</>")
    return f'<Grantee xmlns:xsi="{_XSI}" xsi:type="{kind}">{inner}</Grantee>'
