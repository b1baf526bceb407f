"""Renders users, groups, roles and policies as XML, with the elements that the IAM API Reference documents."""

from urllib.parse import quote

from api.core.access.identities import stored_policy_document
from api.protocols.iam.protocol.arns import entity_arn
from api.protocols.iam.protocol.responses import tags_element, time_element, xml_member_list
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


def _render_common_elements(kind: str, entity: User | Group | Role | InstanceProfile, entity_id: str) -> str:
    """Return the XML elements that users, groups, roles and instance profiles share: path, name, id, ARN and creation
    date."""
    return (
        element("Path", entity.path)
        + element(f"{kind}Name", entity.name)
        + element(f"{kind}Id", entity_id)
        + element("Arn", entity_arn(entity))
        + time_element("CreateDate", entity.created_ms)
    )


def render_user(entity: User, boundary: ManagedPolicy | None = None) -> str:
    """Return the content of the XML element `User`."""
    return (
        _render_common_elements("User", entity, entity.canonical_id)
        + _render_permissions_boundary(boundary)
        + (tags_element(entity.tags) if entity.tags else "")
    )


def render_group(entity: Group) -> str:
    """Return the content of the XML element `Group`."""
    return _render_common_elements("Group", entity, entity.group_id)


def render_role(entity: Role, boundary: ManagedPolicy | None = None) -> str:
    """Return the content of the XML element `Role`."""
    return (
        _render_common_elements("Role", entity, entity.role_id)
        + element("AssumeRolePolicyDocument", percent_encode(stored_policy_document(entity.trust_policy)))
        + (element("Description", entity.description) if entity.description else "")
        + element("MaxSessionDuration", entity.session_s_max)
        + _render_permissions_boundary(boundary)
        + (tags_element(entity.tags) if entity.tags else "")
    )


def render_instance_profile(entity: InstanceProfile, its_role: Role | None) -> str:
    """Return the content of the XML element `InstanceProfile`."""
    return (
        _render_common_elements("InstanceProfile", entity, entity.profile_id)
        + xml_member_list("Roles", [] if its_role is None else [render_role(its_role)])
        + (tags_element(entity.tags) if entity.tags else "")
    )


def render_policy(entity: ManagedPolicy) -> str:
    """Return the content of the XML element `Policy`.

    The attachment counts of a built-in policy are omitted, because they would include attachments in other accounts.
    """
    counts = (
        ""
        if entity.account == AWS_ACCOUNT
        else (
            element("AttachmentCount", entity.attachments) + element("PermissionsBoundaryUsageCount", entity.boundaries)
        )
    )
    return (
        element("PolicyName", entity.name)
        + element("PolicyId", entity.policy_id)
        + element("Arn", entity_arn(entity))
        + element("Path", entity.path)
        + element("DefaultVersionId", f"v{entity.default}")
        + counts
        + element("IsAttachable", "true")
        + (element("Description", entity.description) if entity.description else "")
        + time_element("CreateDate", entity.created_ms)
        + time_element("UpdateDate", entity.changed_ms)
        + (tags_element(entity.tags) if entity.tags else "")
    )


def render_policy_version(managed_policy: ManagedPolicy, entity: PolicyVersion, document: str | None = None) -> str:
    """Return the content of the XML element `PolicyVersion`."""
    return (
        ("" if document is None else element("Document", percent_encode(document)))
        + element("VersionId", f"v{entity.number}")
        + element("IsDefaultVersion", "true" if entity.number == managed_policy.default else "false")
        + time_element("CreateDate", entity.created_ms)
    )


def render_access_key(entity: AccessKey, secret: str | None = None) -> str:
    """Return the content of the XML element `AccessKey` or `AccessKeyMetadata`."""
    return (
        element("UserName", entity.user)
        + element("AccessKeyId", entity.access_key)
        + element("Status", "Active" if entity.active else "Inactive")
        + ("" if secret is None else element("SecretAccessKey", secret))
        + time_element("CreateDate", entity.created_ms)
    )


def render_attached_policy(entity: ManagedPolicy) -> str:
    """Return the content of one member of the XML list `AttachedPolicies`."""
    return element("PolicyName", entity.name) + element("PolicyArn", entity_arn(entity))


def percent_encode(document: str) -> str:
    """Percent-encode a policy document (RFC 3986), which is how IAM returns it."""
    return quote(document, safe="")


def _render_permissions_boundary(entity: ManagedPolicy | None) -> str:
    if entity is None:
        return ""
    found = element("PermissionsBoundaryType", "Policy") + element("PermissionsBoundaryArn", entity_arn(entity))
    return group("PermissionsBoundary", found)
