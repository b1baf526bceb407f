"""Sets up access control for a steward that acts with the permissions of a client."""

from api.core.access.authorizer import Authorizer
from api.core.access.keyring import Keyring
from api.core.kms.service import KeyService
from api.core.operations.access_control import build_access_control
from api.protocols.iam.external_users import ExternalUsers
from api.protocols.s3.formats.regions import Regions
from cluster.config import Config
from cluster.errors import Refused
from cluster.identity import Credentials, random_credentials, read_credentials
from cluster.sealing import Sealer
from metaraft.protocol.client import AccessMetadata


def build_steward_access_control(
    config: Config, meta: AccessMetadata, sealer: Sealer, root: str
) -> tuple[Keyring, KeyService, Authorizer]:
    """Build the same access control objects that an API process uses, for the root account with the id `root`."""
    try:
        root_key = read_credentials(config.path(config.identity.credentials))
    except Refused:  # this host has no API process; the root secret is only needed for root's temporary credentials
        root_key = Credentials(root, random_credentials().secret_key)
    regions, external = Regions(config.s3.region), ExternalUsers(config, meta, root_key.account_id)
    return build_access_control(meta, sealer, root_key, regions.region_of, external.resolve_principal)
