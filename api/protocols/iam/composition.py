"""Builds the IAM and STS APIs on top of the metadata client and the keyring of an API process."""

import time
from collections.abc import Callable

from api.core.access.keyring import Keyring
from api.protocols.iam.dialect import IamDialect
from api.protocols.iam.ldap.users import LdapUsers
from api.protocols.iam.protocol.authorization import IamAuthorizer
from api.protocols.iam.protocol.request import IamServices, Operations
from api.protocols.iam.sts.web_identity import Fetch, WebIdentityVerifier, fetch
from cluster.oidc import OidcConfig
from cluster.sealing import Sealer
from metaraft.protocol.client import AccessMetadata
lazy from api.protocols.iam.entities import (
    access_keys,
    account,
    identity_policies,
    instance_profiles,
    policies,
    roles,
    unsupported,
    users,
)
lazy from api.protocols.iam.entities.providers import OidcProviderHandlers
lazy from api.protocols.iam.sts import credentials
lazy from api.protocols.iam.sts.accounts import AccountNumberCache
lazy from api.protocols.iam.sts.roles import RoleHandlers


def compose_iam(
    meta: AccessMetadata,
    keyring: Keyring,
    sealer: Sealer,
    issuers: tuple[OidcConfig, ...],
    now: Callable[[], float] = time.time,
    get: Fetch = fetch,
    region: str = "us-east-1",
    ldap: LdapUsers | None = None,
    *,
    like_minio: bool = False,
) -> IamDialect:
    """Build the request handler for the IAM and STS APIs.

    `now` is the wall clock, against which signatures and sessions are checked. `get` fetches the signing keys of an
    OpenID Connect issuer. `region` is the value of the condition key `aws:RequestedRegion`.
    """
    services = IamServices(meta, keyring, sealer, IamAuthorizer(meta, keyring, like_minio=like_minio), now, region)

    def build_operations() -> Operations:
        assumption = RoleHandlers(AccountNumberCache(meta, keyring.root), WebIdentityVerifier(issuers, get), like_minio)
        tables = (
            users,
            access_keys,
            roles,
            identity_policies,
            policies,
            instance_profiles,
            account,
            unsupported,
            credentials,
        )
        operations = {name: each for table in tables for name, each in table.OPERATIONS.items()}
        operations |= {} if ldap is None else ldap.operations()
        return {**operations, **assumption.operations(), **OidcProviderHandlers(issuers).operations()}

    return IamDialect(services, build_operations)
