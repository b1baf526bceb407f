"""Authorizes an inventory report like the equivalent S3 requests: a listing, reads of the reported fields, and PUTs of
the report files."""

from api.core.access.authorizer import Authorizer
from api.core.access.encryption import encryption_condition_keys
from api.core.access.policies.actions import action_for_operation
from api.core.access.principal import account_id
from api.core.encryption.choice import EncryptionChoice
from api.core.operations.inventory.configuration import FIELDS, InventoryConfiguration
from api.core.operations.jobs.actors import CallWithContext
from cluster.errors import Refused, suppress_refused

CONFIGURE = "s3:PutInventoryConfiguration"


async def authorize_configuration(
    authorizer: Authorizer, bucket: str, configuration: InventoryConfiguration, acting: CallWithContext
) -> None:
    """Check that the caller may store this inventory configuration. Raises Refused otherwise."""
    fields = (
        {"s3:inventoryaccessibleoptionalfields": configuration.optional_fields} if configuration.optional_fields else {}
    )
    await authorizer.require(CONFIGURE, bucket, "", acting.call, acting.context.with_condition_keys(fields))


async def authorize_report_generation(
    authorizer: Authorizer,
    bucket: str,
    configuration: InventoryConfiguration,
    acting: CallWithContext,
    file: str = "data/file.csv.gz",
) -> None:
    """Check that the caller may read everything that a report contains, and may write a file into the report folder.

    Raises Refused (AccessDenied, InvalidArgument, NoSuchBucket) otherwise.
    """
    (call, context), target = acting, configuration.target
    listing = "s3:ListBucketVersions" if configuration.includes_versions else "s3:ListBucket"
    await authorizer.require(
        listing, bucket, "", call, context.with_condition_keys({"s3:prefix": configuration.prefix})
    )
    for operation in sorted({FIELDS[field] for field in configuration.optional_fields} - {""}):
        action = action_for_operation(operation, version=configuration.includes_versions)
        await authorizer.require(action, bucket, configuration.prefix, call, context, is_folder=True)
    writing = context.with_condition_keys(
        {"s3:objectcreationoperation": "true", **encryption_condition_keys(report_encryption(configuration))}
    )
    row = None
    with suppress_refused("NoSuchBucket"):  # NoSuchBucket would make a client think that the source bucket is missing
        await authorizer.require("s3:PutObject", target.name, configuration.report_prefix(bucket) + file, call, writing)
        row = call.rows.get(target.name)
    if row is None:
        raise Refused("InvalidArgument", f"the destination bucket {target.name[:100]!r} does not exist")
    if target.account_id not in ("", account_id(row.owner)):
        raise Refused(
            "AccessDenied",
            f"the destination bucket {row.name!r} does not belong to the account that the inventory specifies",
        )


def report_encryption(configuration: InventoryConfiguration) -> EncryptionChoice | None:
    """Return the encryption that is requested when the files of a report are written."""
    if (encryption := configuration.target.encryption) is None:
        return None
    if encryption.kms is not None:
        return EncryptionChoice("kms", encryption.kms.key_id)
    return None if encryption.s3 is None else EncryptionChoice("s3")
