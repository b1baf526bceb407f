"""Handlers for IAM features that Trilith lacks: console passwords, MFA devices, SSH keys, certificates, SAML providers.

None of these can be created. So their lists are empty, and any other action on them fails with NoSuchEntity, as in an
AWS account that has none. Tools request them before they delete a user, and continue only after exactly these
responses.
"""

from functools import partial

from api.protocols.iam.protocol.request import (
    ANY_PARAMETERS,
    IamRequest,
    Operations,
    define_operation,
    pagination_elements,
)
from api.protocols.iam.protocol.responses import xml_member_list
from cluster.errors import Refused
from metaraft.protocol.iam.queries import GetEntity


async def return_empty_list(element: str, request: IamRequest) -> str:
    """Authorize the request and return an empty list in the XML element `element`."""
    await _authorize_and_check_user_exists(request)
    return xml_member_list(element, []) + pagination_elements(None)


async def raise_no_such_entity(entity_type: str, request: IamRequest) -> None:
    """Authorize the request, then raise Refused (NoSuchEntity), because no entity of the requested type can exist."""
    await _authorize_and_check_user_exists(request)
    raise Refused("NoSuchEntity", f"there is no such {entity_type}: Trilith does not support this IAM feature")


async def _authorize_and_check_user_exists(request: IamRequest) -> None:
    """Check that the caller may perform the action, and that the user in `UserName` exists if that parameter is set.

    Raises Refused (AccessDenied, NoSuchEntity).
    """
    if request.parameters.get("UserName"):
        await request.authorize(request.entity_parameter("user"))
        await request.read(GetEntity(request.entity_parameter("user")))
    else:
        await request.authorize_arn()


_LIST_ELEMENTS = {
    "ListAccountAliases": "AccountAliases",
    "ListMFADevices": "MFADevices",
    "ListSAMLProviders": "SAMLProviderList",
    "ListSSHPublicKeys": "SSHPublicKeys",
    "ListServerCertificates": "ServerCertificateMetadataList",
    "ListServiceSpecificCredentials": "ServiceSpecificCredentials",
    "ListSigningCertificates": "Certificates",
    "ListVirtualMFADevices": "VirtualMFADevices",
}
"""The name of the XML element that contains the list, for each list action."""

_ACTIONS = {
    "account alias": "DeleteAccountAlias",
    "login profile": "GetLoginProfile UpdateLoginProfile DeleteLoginProfile",
    "MFA device": """
        GetMFADevice DeactivateMFADevice EnableMFADevice ResyncMFADevice DeleteVirtualMFADevice ListMFADeviceTags
        TagMFADevice UntagMFADevice
    """,
    "password policy": "GetAccountPasswordPolicy DeleteAccountPasswordPolicy",
    "SAML provider": """
        GetSAMLProvider UpdateSAMLProvider DeleteSAMLProvider ListSAMLProviderTags TagSAMLProvider UntagSAMLProvider
    """,
    "server certificate": """
        GetServerCertificate UpdateServerCertificate DeleteServerCertificate ListServerCertificateTags
        TagServerCertificate UntagServerCertificate
    """,
    "service-specific credential": """
        UpdateServiceSpecificCredential ResetServiceSpecificCredential DeleteServiceSpecificCredential
    """,
    "signing certificate": "UpdateSigningCertificate DeleteSigningCertificate",
    "SSH public key": "GetSSHPublicKey UpdateSSHPublicKey DeleteSSHPublicKey",
}
"""The names of the actions on each unsupported type of entity, separated by white space."""

OPERATIONS: Operations = {
    **{
        action: define_operation(partial(return_empty_list, element), ANY_PARAMETERS)
        for action, element in _LIST_ELEMENTS.items()
    },
    **{
        action: define_operation(partial(raise_no_such_entity, what), ANY_PARAMETERS)
        for what, actions in _ACTIONS.items()
        for action in actions.split()
    },
}
