"""Builds the keyring, the key service and the authorizer of a process.

The steward and the API processes share this function, so that they make the same authorization decisions.
"""

from collections.abc import Callable

import trio

from api.core.access.authorizer import Authorizer
from api.core.access.key_uses import KeyUseReporter
from api.core.access.keyring import Keyring, ResolveExternalUser
from api.core.kms.names import key_name
from api.core.kms.service import KeyService
from api.core.operations.names import is_possible_bucket_name
from cluster.identity import Credentials
from cluster.sealing import Sealer
from metaraft.protocol.client import AccessMetadata
from metaraft.protocol.model import Bucket

type RegionOf = Callable[[Bucket | None], str]


def build_access_control(
    meta: AccessMetadata,
    sealer: Sealer,
    root: Credentials,
    region_of: RegionOf,
    external: ResolveExternalUser,
    uses: KeyUseReporter | None = None,
) -> tuple[Keyring, KeyService, Authorizer]:
    keyring = Keyring(meta, sealer, root, trio.current_time, uses=uses, external=external)
    keys = KeyService(meta, sealer, keyring, region_of(None))
    return (
        keyring,
        keys,
        Authorizer(meta, keyring, is_possible_bucket_name, region_of, lambda key_id: keys.arn(key_name(key_id))),
    )
