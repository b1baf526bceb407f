"""Stores and finds inventories, and starts their reports, on behalf of a caller. `api.steward.inventory` generates the
reports."""

from dataclasses import dataclass

import msgspec

from api.core.access.authorizer import Authorizer
from api.core.access.call import Call
from api.core.access.keyring import Keyring
from api.core.access.principal import access_denied_error
from api.core.operations.commits import commit, read
from api.core.operations.inventory.configuration import InventoryConfiguration, check_configuration
from api.core.operations.inventory.permissions import authorize_configuration, authorize_report_generation
from api.core.operations.jobs.actors import CallWithContext, build_job_caller_record
from cluster.errors import Refused
from metaraft.protocol.client import AccessMetadata
from metaraft.protocol.commands.inventory import SetInventory, StartInventoryReport
from metaraft.protocol.inventory import Inventory, InventoryDefinition
from metaraft.protocol.queries.buckets import GetBucket
from metaraft.protocol.queries.chunks import GetSpace
from metaraft.protocol.queries.inventory import GetInventories


@dataclass(frozen=True, slots=True)
class Inventories:
    """Operations on the inventories of a bucket. Every method raises Refused (NoSuchBucket) if the bucket does not
    exist."""

    meta: AccessMetadata
    authorizer: Authorizer
    keyring: Keyring
    like_minio: bool

    async def list_all(self, bucket: str, call: Call) -> list[Inventory]:
        """Return all inventories of a bucket, ordered by id."""
        return [one for _, one in (await read(self.meta, GetInventories(bucket), call)).inventories]

    async def find(self, bucket: str, name: str, call: Call) -> Inventory:
        """Return the inventory with this id. Raises Refused (NoSuchInventory) if there is none."""
        for one in await self.list_all(bucket, call):
            if one.name == name:
                return one
        raise Refused("NoSuchInventory", f"the bucket {bucket!r} has no inventory {name[:100]!r}")

    async def put(self, bucket: str, name: str, configuration: InventoryConfiguration, acting: CallWithContext) -> None:
        """Authorize the caller and store an inventory. Its reports are generated with the caller's permissions.

        Raises Refused (AccessDenied, InvalidArgument, NotImplemented, TooManyConfigurations).
        """
        call = acting.call
        if call.principal.kind == "anonymous":
            raise access_denied_error(call.principal, "")
        await authorize_configuration(self.authorizer, bucket, configuration, acting)
        await read(self.meta, GetBucket(bucket), call)  # only checks that the bucket exists
        check_configuration(configuration, name, like_minio=self.like_minio)
        await authorize_report_generation(self.authorizer, bucket, configuration, acting)
        starter = build_job_caller_record(self.keyring, acting, is_lasting=True)
        command = SetInventory(
            bucket,
            name,
            InventoryDefinition(msgspec.msgpack.encode(configuration), starter, configuration.interval_days),
        )
        await commit(self.meta, command, call, call.idempotency_key("SetInventory", bucket, name, configuration))

    async def remove(self, bucket: str, name: str, call: Call) -> None:
        """Remove an inventory if it exists. Its existing reports are kept."""
        command = SetInventory(bucket, name, None)
        await commit(self.meta, command, call, call.idempotency_key("SetInventory", bucket, name, None))

    async def start_report(self, bucket: str, name: str, call: Call) -> int:
        """Start a report of the bucket's current state, and return the report's revision.

        Raises Refused (InvalidRequest) if the cluster is paused, and the errors of `StartInventoryReport`.
        """
        await self.find(bucket, name, call)
        if (await read(self.meta, GetSpace(), call)).space.paused:
            raise Refused(
                "InvalidRequest",
                "this cluster was restored and is paused; run `trilith resume` before you start an inventory report",
            )
        key = call.idempotency_key("StartReport", bucket, name, None)
        return (await commit(self.meta, StartInventoryReport(bucket, name), call, key)).revision
