"""Exposes the issuers in `cluster.toml` as IAM OpenID Connect providers (IAM: ListOpenIDConnectProviders, ...).

Every account has all of these providers. They are read-only through IAM: only the operator can change them.
"""

from api.core.access.policies.condition_keys import oidc_provider_name, request_tag_condition_keys
from api.protocols.iam.protocol.request import (
    ANY_PARAMETERS,
    IamRequest,
    Operations,
    define_operation,
    pagination_elements,
)
from api.protocols.iam.protocol.responses import tags_element, xml_member_list
from api.protocols.s3.protocol.xml import element, escape
from cluster.errors import Refused
from cluster.oidc import OidcConfig

_ARN_PARAMETER = "OpenIDConnectProviderArn"

_MODIFYING_ACTIONS = (
    "AddClientIDToOpenIDConnectProvider",
    "DeleteOpenIDConnectProvider",
    "RemoveClientIDFromOpenIDConnectProvider",
    "TagOpenIDConnectProvider",
    "UntagOpenIDConnectProvider",
    "UpdateOpenIDConnectProviderThumbprint",
)


class OidcProviderHandlers:
    """Handles the IAM actions on OpenID Connect providers, using the issuers in the configuration."""

    def __init__(self, issuers: tuple[OidcConfig, ...]) -> None:
        self._issuers = {oidc_provider_name(config.issuer): config for config in issuers}

    def operations(self) -> Operations:
        """Return the operations, keyed by action name."""
        return {
            "ListOpenIDConnectProviders": define_operation(self.list),
            "GetOpenIDConnectProvider": define_operation(self.get, _ARN_PARAMETER),
            "ListOpenIDConnectProviderTags": define_operation(self.list_tags, f"{_ARN_PARAMETER} Marker MaxItems"),
            "CreateOpenIDConnectProvider": define_operation(self.refuse_provider_creation, ANY_PARAMETERS),
            **dict.fromkeys(_MODIFYING_ACTIONS, define_operation(self.refuse_provider_change, ANY_PARAMETERS)),
        }

    async def list(self, request: IamRequest) -> str:
        """Handle the IAM action ListOpenIDConnectProviders."""
        await request.authorize_arn()
        arns = [element("Arn", _provider_arn(request, provider)) for provider in sorted(self._issuers)]
        return xml_member_list("OpenIDConnectProviderList", arns)

    async def get(self, request: IamRequest) -> str:
        """Handle the IAM action GetOpenIDConnectProvider. As in AWS, the returned URL has no scheme."""
        provider = await self._authorize_provider(request)
        audiences = xml_member_list(
            "ClientIDList", [escape(audience) for audience in self._issuers[provider].audiences]
        )
        return element("Url", provider) + audiences + xml_member_list("ThumbprintList", []) + tags_element({})

    async def list_tags(self, request: IamRequest) -> str:
        """Handle the IAM action ListOpenIDConnectProviderTags. Providers never have tags."""
        await self._authorize_provider(request)
        return tags_element({}) + pagination_elements(None)

    async def refuse_provider_creation(self, request: IamRequest) -> None:
        """Refuse the IAM action CreateOpenIDConnectProvider.

        Raises Refused: EntityAlreadyExists if the provider is configured, otherwise NotImplemented.
        """
        provider = oidc_provider_name(request.required_parameter("Url"))
        await request.authorize_arn(_provider_arn(request, provider), request_tag_condition_keys(request.tags()))
        if provider in self._issuers:
            raise Refused("EntityAlreadyExists", f"the OpenID Connect provider {provider!r} already exists")
        raise _read_only_error()

    async def refuse_provider_change(self, request: IamRequest) -> None:
        """Refuse any IAM action that changes or deletes an OpenID Connect provider.

        Raises Refused: NoSuchEntity if the provider is not configured, otherwise NotImplemented.
        """
        await self._authorize_provider(request)
        raise _read_only_error()

    async def _authorize_provider(self, request: IamRequest) -> str:
        """Authorize the request and return the provider whose ARN it specifies. Raises Refused (AccessDenied,
        NoSuchEntity)."""
        named = request.required_parameter(_ARN_PARAMETER)
        provider = named.partition(":oidc-provider/")[2]
        facts = request_tag_condition_keys(request.tags(), tuple(request.list_parameter("TagKeys")))
        await request.authorize_arn(_provider_arn(request, provider), facts)
        if provider not in self._issuers or named != _provider_arn(request, provider):
            raise Refused("NoSuchEntity", f"there is no OpenID Connect provider {named[:200]!r}")
        return provider


def _provider_arn(request: IamRequest, provider: str) -> str:
    return f"arn:aws:iam::{request.caller.account_id}:oidc-provider/{provider}"


def _read_only_error() -> Refused:
    return Refused(
        "NotImplemented",
        "OpenID Connect providers cannot be changed through IAM; edit the [[oidc]] sections of cluster.toml",
    )
