"""Exposes the issuers in `cluster.toml` as IAM OpenID Connect providers (IAM: ListOpenIDConnectProviders, ...).

Every account has all of these providers. They are read-only through IAM: only the operator can change them.
"""

from api.core.access.policies.condition_keys import provider_of, request_tag_keys
from api.protocols.iam.protocol.request import ANY_PARAMETERS, IamRequest, Operations, more, operation
from api.protocols.iam.protocol.responses import members, tags
from api.protocols.s3.protocol.xml import element, escape
from cluster.errors import Refused
from cluster.oidc import OidcConfig

_ARN = "OpenIDConnectProviderArn"

_CHANGES = (
    "AddClientIDToOpenIDConnectProvider",
    "DeleteOpenIDConnectProvider",
    "RemoveClientIDFromOpenIDConnectProvider",
    "TagOpenIDConnectProvider",
    "UntagOpenIDConnectProvider",
    "UpdateOpenIDConnectProviderThumbprint",
)


class ProviderHandlers:
    """Handles the IAM actions on OpenID Connect providers, using the issuers in the configuration."""

    def __init__(self, issuers: tuple[OidcConfig, ...]) -> None:
        self._issuers = {provider_of(config.issuer): config for config in issuers}

    def table(self) -> Operations:
        """Return the operations, keyed by action name."""
        return {
            "ListOpenIDConnectProviders": operation(self.list),
            "GetOpenIDConnectProvider": operation(self.get, _ARN),
            "ListOpenIDConnectProviderTags": operation(self.list_tags, f"{_ARN} Marker MaxItems"),
            "CreateOpenIDConnectProvider": operation(self.create, ANY_PARAMETERS),
            **dict.fromkeys(_CHANGES, operation(self.change, ANY_PARAMETERS)),
        }

    async def list(self, request: IamRequest) -> str:
        """Handle the IAM action ListOpenIDConnectProviders."""
        await request.authorize_arn()
        arns = [element("Arn", _arn(request, provider)) for provider in sorted(self._issuers)]
        return members("OpenIDConnectProviderList", arns)

    async def get(self, request: IamRequest) -> str:
        """Handle the IAM action GetOpenIDConnectProvider. As in AWS, the returned URL has no scheme."""
        provider = await self._find(request)
        audiences = members("ClientIDList", [escape(audience) for audience in self._issuers[provider].audiences])
        return element("Url", provider) + audiences + members("ThumbprintList", []) + tags({})

    async def list_tags(self, request: IamRequest) -> str:
        """Handle the IAM action ListOpenIDConnectProviderTags. Providers never have tags."""
        await self._find(request)
        return tags({}) + more(None)

    async def create(self, request: IamRequest) -> None:
        """Refuse the IAM action CreateOpenIDConnectProvider.

        Raises Refused: EntityAlreadyExists if the provider is configured, otherwise NotImplemented.
        """
        provider = provider_of(request.text("Url"))
        await request.authorize_arn(_arn(request, provider), request_tag_keys(request.tags()))
        if provider in self._issuers:
            raise Refused("EntityAlreadyExists", f"the OpenID Connect provider {provider!r} already exists")
        raise _only_configured()

    async def change(self, request: IamRequest) -> None:
        """Refuse any action that changes or deletes a provider.

        Raises Refused: NoSuchEntity if the provider is not configured, otherwise NotImplemented.
        """
        await self._find(request)
        raise _only_configured()

    async def _find(self, request: IamRequest) -> str:
        """Authorize the request and return the provider whose ARN it specifies. Raises Refused (AccessDenied,
        NoSuchEntity)."""
        named = request.text(_ARN)
        provider = named.partition(":oidc-provider/")[2]
        facts = request_tag_keys(request.tags(), tuple(request.listed("TagKeys")))
        await request.authorize_arn(_arn(request, provider), facts)
        if provider not in self._issuers or named != _arn(request, provider):
            raise Refused("NoSuchEntity", f"there is no OpenID Connect provider {named[:200]!r}")
        return provider


def _arn(request: IamRequest, provider: str) -> str:
    return f"arn:aws:iam::{request.caller.account_id}:oidc-provider/{provider}"


def _only_configured() -> Refused:
    return Refused(
        "NotImplemented",
        "OpenID Connect providers cannot be changed through IAM; edit the [[oidc]] sections of cluster.toml",
    )
