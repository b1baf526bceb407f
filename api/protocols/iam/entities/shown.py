"""Renders users, groups, roles and policies as XML, with the elements that the IAM API Reference documents."""

from urllib.parse import quote

from api.core.access.identities import document_of
from api.protocols.iam.protocol.arns import arn_of
from api.protocols.iam.protocol.responses import members, tags, time
from api.protocols.s3.protocol.xml import element, group
from metaraft.protocol.iam.model import (
    AWS_ACCOUNT,
    AccessKey,
    Group,
    InstanceProfile,
    ManagedPolicy,
    PolicyVersion,
    Role,
    User,
)


def _identity(kind: str, shown: User | Group | Role | InstanceProfile, entity_id: str) -> str:
    """Return the XML elements that users, groups, roles and instance profiles share: path, name, id, ARN and creation
    date."""
    return (
        element("Path", shown.path)
        + element(f"{kind}Name", shown.name)
        + element(f"{kind}Id", entity_id)
        + element("Arn", arn_of(shown))
        + time("CreateDate", shown.created_ms)
    )


def user(shown: User, boundary: ManagedPolicy | None = None) -> str:
    """Return the content of the XML element `User`."""
    return _identity("User", shown, shown.canonical_id) + _boundary(boundary) + (tags(shown.tags) if shown.tags else "")


def group_(shown: Group) -> str:
    """Return the content of the XML element `Group`."""
    return _identity("Group", shown, shown.group_id)


def role(shown: Role, boundary: ManagedPolicy | None = None) -> str:
    """Return the content of the XML element `Role`."""
    return (
        _identity("Role", shown, shown.role_id)
        + element("AssumeRolePolicyDocument", encoded(document_of(shown.trust_policy)))
        + (element("Description", shown.description) if shown.description else "")
        + element("MaxSessionDuration", shown.session_s_max)
        + _boundary(boundary)
        + (tags(shown.tags) if shown.tags else "")
    )


def profile(shown: InstanceProfile, its_role: Role | None) -> str:
    """Return the content of the XML element `InstanceProfile`."""
    return (
        _identity("InstanceProfile", shown, shown.profile_id)
        + members("Roles", [] if its_role is None else [role(its_role)])
        + (tags(shown.tags) if shown.tags else "")
    )


def policy(shown: ManagedPolicy) -> str:
    """Return the content of the XML element `Policy`.

    The attachment counts of a built-in policy are omitted, because they would include attachments in other accounts.
    """
    counts = (
        ""
        if shown.account == AWS_ACCOUNT
        else (
            element("AttachmentCount", shown.attachments) + element("PermissionsBoundaryUsageCount", shown.boundaries)
        )
    )
    return (
        element("PolicyName", shown.name)
        + element("PolicyId", shown.policy_id)
        + element("Arn", arn_of(shown))
        + element("Path", shown.path)
        + element("DefaultVersionId", f"v{shown.default}")
        + counts
        + element("IsAttachable", "true")
        + (element("Description", shown.description) if shown.description else "")
        + time("CreateDate", shown.created_ms)
        + time("UpdateDate", shown.changed_ms)
        + (tags(shown.tags) if shown.tags else "")
    )


def version(of: ManagedPolicy, shown: PolicyVersion, document: str | None = None) -> str:
    """Return the content of the XML element `PolicyVersion`."""
    return (
        ("" if document is None else element("Document", encoded(document)))
        + element("VersionId", f"v{shown.number}")
        + element("IsDefaultVersion", "true" if shown.number == of.default else "false")
        + time("CreateDate", shown.created_ms)
    )


def access_key(shown: AccessKey, secret: str | None = None) -> str:
    """Return the content of the XML element `AccessKey` or `AccessKeyMetadata`."""
    return (
        element("UserName", shown.user)
        + element("AccessKeyId", shown.access_key)
        + element("Status", "Active" if shown.active else "Inactive")
        + ("" if secret is None else element("SecretAccessKey", secret))
        + time("CreateDate", shown.created_ms)
    )


def attached(shown: ManagedPolicy) -> str:
    """Return the content of one member of the XML list `AttachedPolicies`."""
    return element("PolicyName", shown.name) + element("PolicyArn", arn_of(shown))


def encoded(document: str) -> str:
    """Percent-encode a policy document (RFC 3986), which is how IAM returns it."""
    return quote(document, safe="")


def _boundary(shown: ManagedPolicy | None) -> str:
    if shown is None:
        return ""
    found = element("PermissionsBoundaryType", "Policy") + element("PermissionsBoundaryArn", arn_of(shown))
    return group("PermissionsBoundary", found)
