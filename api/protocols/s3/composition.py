"""Builds the S3 API of an API process by wiring its handlers to the core operations."""

import time
from collections.abc import Callable, Mapping
from copy import replace
from dataclasses import dataclass

from blake3 import blake3

from api.core.access.keyring import Keyring
from api.core.events.notifications.buckets import BucketNotifications
from api.core.operations.inventory.inventories import Inventories
from api.core.operations.large_puts import LargePuts
from api.core.operations.minio_keys import MinioKeys
from api.core.operations.operations import Operations
from api.core.operations.permissions.bucket_access import BucketAccess
from api.core.operations.transactions.transactions import Transactions
from api.protocols.s3.auth.authentication import SignatureAuthentication
from api.protocols.s3.buckets.buckets import BucketHandlers
from api.protocols.s3.buckets.configurations import ConfigurationHandlers
from api.protocols.s3.buckets.encryption import EncryptionHandlers
from api.protocols.s3.buckets.inventory import InventoryHandlers
from api.protocols.s3.buckets.lifecycle import LifecycleHandlers
from api.protocols.s3.buckets.listening import BucketEventStreamHandler
from api.protocols.s3.buckets.listings import ListingHandlers
from api.protocols.s3.buckets.notifications import NotificationHandlers
from api.protocols.s3.buckets.replication import ReplicationHandlers
from api.protocols.s3.cross_origin import CorsHandlers, default_cors_rules
from api.protocols.s3.dialect import S3Components, S3Dialect
from api.protocols.s3.formats.regions import Regions
from api.protocols.s3.minio.extension import Extension
from api.protocols.s3.minio.forced_deletes import ForcedDeleteHandlers
from api.protocols.s3.minio.veeam import ReadUsableBytes, VeeamDocuments
from api.protocols.s3.objects.attributes import AttributesHandler
from api.protocols.s3.objects.copy import CopyHandler
from api.protocols.s3.objects.delete_many import DeleteObjectsHandler
from api.protocols.s3.objects.encryption import ObjectEncryptionHandler
from api.protocols.s3.objects.get import DownloadHandlers
from api.protocols.s3.objects.locks import LockHandlers
from api.protocols.s3.objects.parts import PartHandlers
from api.protocols.s3.objects.post import FormUploadHandler
from api.protocols.s3.objects.put import ObjectHandlers
from api.protocols.s3.objects.rename import RenameHandler
from api.protocols.s3.objects.restore import RestoreHandler
from api.protocols.s3.objects.tagging import TaggingHandlers
from api.protocols.s3.objects.uploads import UploadHandlers
from api.protocols.s3.permissions.acls import AclResolver
from api.protocols.s3.permissions.bucket_rules import BucketAccessHandlers
from api.protocols.s3.permissions.new_buckets import NewBucketAuthorizer
from api.protocols.s3.permissions.new_objects import NewObjectAuthorizer
from api.protocols.s3.permissions.object_acls import ObjectAclHandlers
from api.protocols.s3.permissions.originals import ImportHeaderAuthorizer
from api.protocols.s3.protocol.long_responses import SlowOperationResponder
from api.protocols.s3.protocol.request import Handler, S3Request
from api.runtime.http.messages import Response
from cluster.config import Config
from cluster.limits import Limits
lazy from api.protocols.s3.minio.snowball import put_archive

_HOST_ID_CONTEXT = "trilith 2026 s3 host id v1"


@dataclass(frozen=True, slots=True)
class S3Service:
    """The S3 request handler, and the background service that it needs for long-running responses."""

    dialect: S3Dialect
    long_responses: SlowOperationResponder


def compose_s3(
    config: Config,
    name: str,
    operations: Operations,
    keyring: Keyring,
    access: BucketAccess,
    notifications: BucketNotifications,
    read_usable_bytes: ReadUsableBytes,
    now: Callable[[], float] = time.time,
) -> S3Service:
    """Build the S3 API for the API process `name`. `now` is the wall clock, which is used to validate signatures and
    form policies."""
    host_id = blake3(f"{config.cluster_id}/{name}".encode(), derive_key_context=_HOST_ID_CONTEXT).hexdigest()
    long_responses = SlowOperationResponder(host_id)
    parts = build_s3_components(config, host_id, operations, keyring, access, notifications, long_responses, now)
    if config.s3.like_minio:
        parts = replace(parts, veeam=VeeamDocuments(operations, read_usable_bytes, now).get)
    return S3Service(S3Dialect(parts), long_responses)


def build_s3_components(
    config: Config,
    host_id: str,
    operations: Operations,
    keyring: Keyring,
    access: BucketAccess,
    notifications: BucketNotifications,
    long_responses: SlowOperationResponder,
    now: Callable[[], float] = time.time,
) -> S3Components:
    """Build the handlers and services that `S3Dialect` uses. `long_responses` must be running before requests
    arrive."""
    buckets, section, authorizer, acls = operations.buckets, config.s3, access.authorizer, AclResolver(access)
    new_objects = NewObjectAuthorizer(acls, section.like_minio)
    regions = Regions(section.region)
    minio_keys = MinioKeys(operations.meta) if section.like_minio else None
    posts = FormUploadHandler(
        keyring,
        authorizer,
        buckets,
        operations.objects,
        operations.lifecycles,
        new_objects,
        config.limits,
        section.sigv2,
        section.domains,
        now,
        minio_keys,
    )
    authentication = SignatureAuthentication(keyring, v2=section.sigv2, now=now, like_minio=section.like_minio)
    originals = ImportHeaderAuthorizer(operations.meta, authorizer)
    return S3Components(
        originals=originals,
        authentication=authentication,
        authorizer=authorizer,
        buckets=buckets,
        cors=CorsHandlers(buckets, default_cors_rules(section)),
        posts=posts,
        listening=BucketEventStreamHandler(
            authentication, authorizer, operations, regions, now, with_metadata=section.like_minio
        ),
        handlers={
            **BucketHandlers(buckets, NewBucketAuthorizer(acls), regions, originals).handlers_by_operation(),
            **ListingHandlers(buckets, operations.listing, regions, authorizer).handlers_by_operation(),
            **ConfigurationHandlers(buckets, operations.objects).handlers_by_operation(),
            **BucketAccessHandlers(acls).handlers_by_operation(),  # replaces the generic DeleteBucketWebsite
            **NotificationHandlers(notifications).handlers_by_operation(),
            **EncryptionHandlers(buckets, operations.rewrites).handlers_by_operation(),
            **LifecycleHandlers(operations.lifecycles).handlers_by_operation(),
            **InventoryHandlers(
                Inventories(operations.meta, authorizer, keyring, section.like_minio)
            ).handlers_by_operation(),
            **ReplicationHandlers(operations.replications).handlers_by_operation(),
            **build_object_handlers(operations, new_objects, config.limits, long_responses, section.domains),
        },
        domains=section.domains,
        host_id=host_id,
        regions=regions,
        now=now,
        extensions=_build_minio_extensions(operations, new_objects, config.limits),
        like_minio=section.like_minio,
        minio_keys=minio_keys,
    )


def _build_minio_extensions(
    operations: Operations, new_objects: NewObjectAuthorizer, limits: Limits
) -> Mapping[str, Extension]:
    authorizer = new_objects.acls.access.authorizer
    large_puts = LargePuts(operations, limits)
    objects = ObjectHandlers(operations.objects, authorizer, new_objects, limits, operations.lifecycles, large_puts)
    deletes = ForcedDeleteHandlers(operations, authorizer)

    async def put(request: S3Request, ordinary: Handler) -> Response:
        return await put_archive(objects, request, ordinary)

    return {"PutObject": put, "DeleteObject": deletes.delete_object, "DeleteBucket": deletes.delete_bucket}


def build_object_handlers(
    operations: Operations,
    new_objects: NewObjectAuthorizer,
    limits: Limits,
    long_responses: SlowOperationResponder,
    domains: tuple[str, ...],
) -> Mapping[str, Handler]:
    """Return the handlers for objects and multipart uploads, keyed by S3 operation name. `domains` are the base domains
    for virtual-hosted-style requests."""
    acls, authorizer = new_objects.acls, new_objects.acls.access.authorizer
    lifecycles, large_puts = operations.lifecycles, LargePuts(operations, limits)
    objects = ObjectHandlers(operations.objects, authorizer, new_objects, limits, lifecycles, large_puts)
    downloads = DownloadHandlers(operations.objects, lifecycles, authorizer)
    tagging = TaggingHandlers(operations.objects, authorizer)
    object_acls = ObjectAclHandlers(operations.objects, acls)
    uploads = UploadHandlers(
        operations.uploads, operations.upload_reads, new_objects, limits, long_responses, domains, lifecycles
    )
    parts = PartHandlers(operations.upload_parts, operations.buckets, authorizer, limits, long_responses)
    return {
        "PutObject": objects.put,
        "CopyObject": CopyHandler(
            operations.objects,
            operations.buckets,
            authorizer,
            new_objects,
            limits,
            long_responses,
            lifecycles,
            large_puts,
        ).put,
        "RenameObject": RenameHandler(Transactions(operations), authorizer).put,
        "GetObject": downloads.get,
        "HeadObject": downloads.get,
        "DeleteObject": objects.delete,
        "DeleteObjects": DeleteObjectsHandler(operations.objects, authorizer, MinioKeys(operations.meta)).post,
        "GetObjectAttributes": AttributesHandler(operations.objects).get,
        "GetObjectTagging": tagging.get,
        "PutObjectTagging": tagging.put,
        "DeleteObjectTagging": tagging.delete,
        "UpdateObjectEncryption": ObjectEncryptionHandler(operations.objects, operations.rewrites).put,
        "RestoreObject": RestoreHandler(lifecycles).post,
        "GetObjectAcl": object_acls.get,
        "PutObjectAcl": object_acls.put,
        "CreateMultipartUpload": uploads.create,
        "UploadPart": parts.put,
        "UploadPartCopy": parts.copy,
        "CompleteMultipartUpload": uploads.complete,
        "AbortMultipartUpload": uploads.abort,
        "ListParts": uploads.list_parts,
        **LockHandlers(operations.buckets, operations.objects, authorizer).handlers_by_operation(),
    }
