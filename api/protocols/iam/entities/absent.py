"""Handlers for IAM features that Trilith lacks: console passwords, MFA devices, SSH keys, certificates, SAML providers.

None of these can be created. So their lists are empty, and any other action on them fails with NoSuchEntity, as in an
AWS account that has none. Tools request them before they delete a user, and continue only after exactly these
responses.
"""

from functools import partial

from api.protocols.iam.protocol.request import ANY_PARAMETERS, IamRequest, Operations, more, operation
from api.protocols.iam.protocol.responses import members
from cluster.errors import Refused
from metaraft.protocol.iam.queries import GetEntity


async def list_nothing(element: str, request: IamRequest) -> str:
    """Authorize the request and return an empty list in the XML element `element`."""
    await _authorize(request)
    return members(element, []) + more(None)


async def find_nothing(what: str, request: IamRequest) -> None:
    """Authorize the request, then raise Refused (NoSuchEntity), because no entity of the requested type can exist."""
    await _authorize(request)
    raise Refused("NoSuchEntity", f"there is no such {what}: Trilith does not support this IAM feature")


async def _authorize(request: IamRequest) -> None:
    """Check that the caller may perform the action, and that the user in `UserName` exists if that parameter is set.

    Raises Refused (AccessDenied, NoSuchEntity).
    """
    if request.given.get("UserName"):
        await request.authorize(request.entity("user"))
        await request.read(GetEntity(request.entity("user")))
    else:
        await request.authorize_arn()


_LISTS = {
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
    **{action: operation(partial(list_nothing, element), ANY_PARAMETERS) for action, element in _LISTS.items()},
    **{
        action: operation(partial(find_nothing, what), ANY_PARAMETERS)
        for what, actions in _ACTIONS.items()
        for action in actions.split()
    },
}
