"""Authorizes an inventory report like the equivalent S3 requests: a listing, reads of the reported fields, and PUTs of
the report files."""

from api.core.access.authorizer import Authorizer
from api.core.access.encryption import choice_facts
from api.core.access.policies.actions import action_of
from api.core.access.principal import account_id
from api.core.encryption.choice import Choice
from api.core.operations.inventory.configuration import FIELDS, InventoryConfiguration
from api.core.operations.jobs.actors import Acting
from cluster.errors import Refused, suppress_refused

CONFIGURE = "s3:PutInventoryConfiguration"


async def require_configuring(
    authorizer: Authorizer, bucket: str, given: InventoryConfiguration, acting: Acting
) -> None:
    """Check that the caller may store this inventory configuration. Raises Refused otherwise."""
    fields = {"s3:inventoryaccessibleoptionalfields": given.optional_fields} if given.optional_fields else {}
    await authorizer.require(CONFIGURE, bucket, "", acting.call, acting.context.with_facts(fields))


async def require_report(
    authorizer: Authorizer, bucket: str, given: InventoryConfiguration, acting: Acting, file: str = "data/file.csv.gz"
) -> None:
    """Check that the caller may read everything that a report contains, and may write a file into the report folder.

    Raises Refused (AccessDenied, InvalidArgument, NoSuchBucket) otherwise.
    """
    (call, context), target = acting, given.target
    listing = "s3:ListBucketVersions" if given.has_versions else "s3:ListBucket"
    await authorizer.require(listing, bucket, "", call, context.with_facts({"s3:prefix": given.prefix}))
    for operation in sorted({FIELDS[field] for field in given.optional_fields} - {""}):
        action = action_of(operation, version=given.has_versions)
        await authorizer.require(action, bucket, given.prefix, call, context, is_folder=True)
    writing = context.with_facts({"s3:objectcreationoperation": "true", **choice_facts(encryption_of(given))})
    row = None
    with suppress_refused("NoSuchBucket"):  # NoSuchBucket would make a client think that the source bucket is missing
        await authorizer.require("s3:PutObject", target.name, given.folder(bucket) + file, call, writing)
        row = call.rows.get(target.name)
    if row is None:
        raise Refused("InvalidArgument", f"the destination bucket {target.name[:100]!r} does not exist")
    if target.account_id not in ("", account_id(row.owner)):
        raise Refused(
            "AccessDenied",
            f"the destination bucket {row.name!r} does not belong to the account that the inventory specifies",
        )


def encryption_of(given: InventoryConfiguration) -> Choice | None:
    """Return the encryption that is requested when the files of a report are written."""
    if (encryption := given.target.encryption) is None:
        return None
    if encryption.kms is not None:
        return Choice("kms", encryption.kms.key_id)
    return None if encryption.s3 is None else Choice("s3")
