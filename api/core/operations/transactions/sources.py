"""Predicts what the source of a copy or a rename is when the transaction reaches that step.

A source is a stored object, or an object that an earlier step writes. The commit fails with SourceChanged if a stored
source has been replaced meanwhile. So a transaction commits only if its predictions were right.
"""

from dataclasses import dataclass, field, replace

from api.core.access.call import Call
from api.core.operations.object_reads import ObjectReads
from api.core.operations.values import NewObject, ObjectDescription
from cluster.errors import Refused
from metaraft.protocol.envelope import ObjectName
from metaraft.protocol.queries.objects import ObjectFound


@dataclass(frozen=True, slots=True)
class PredictedSource:
    """The predicted source object of a copy or rename step.

    `content` is a stored version, which may have a different key, or the bytes that came with the request. `revision`
    is None if an earlier step writes the source. The ACL in `properties` omits the grants to the owners of the object
    and of its bucket.
    """

    properties: NewObject
    content: ObjectFound | bytes
    revision: int | None = None


@dataclass(slots=True)
class SourceTracker:
    """Finds the sources of copies and renames, and tracks what the steps planned so far do to their objects."""

    reads: ObjectReads
    _written: dict[ObjectName, PredictedSource | Refused] = field(default_factory=dict)
    _tags: dict[ObjectName, dict[str, str]] = field(default_factory=dict)

    async def find(self, name: ObjectName, call: Call) -> PredictedSource:
        """Return the source object as it will be when the transaction's next step runs. Raises Refused (NoSuchBucket,
        NoSuchKey, NoSuchVersion, InvalidRequest)."""
        self.require_unambiguous_version(name)
        found = self._written[name] if name in self._written else await self._read_stored_source(name, call)
        if isinstance(found, Refused):
            raise found
        if name not in self._tags:
            return found
        description = replace(found.properties.description, tags=self._tags[name])
        return replace(found, properties=replace(found.properties, description=description))

    def require_unambiguous_version(self, name: ObjectName) -> None:
        """Check that no earlier step changes the same key with a version id while this step has none, or vice versa.

        Raises Refused (InvalidRequest) otherwise, because both steps might refer to the same version.
        """
        for other in (*self._written, *self._tags):
            if (other.bucket, other.key) == (name.bucket, name.key) and (other.which is None) != (name.which is None):
                message = (
                    f"an earlier operation changes {name.key[:200]!r}; specify a version id in both operations, "
                    "or in neither"
                )
                raise Refused("InvalidRequest", message)

    def record_object_written(self, name: ObjectName, properties: NewObject, content: ObjectFound | bytes) -> None:
        self._record_predicted_object(name, PredictedSource(properties, content))

    def record_upload_completed(self, name: ObjectName) -> None:
        self._record_predicted_object(
            name,
            Refused(
                "InvalidRequest",
                "an upload that this transaction completes cannot be copied or renamed in the same transaction",
            ),
        )

    def record_object_deleted(self, name: ObjectName) -> None:
        code = "NoSuchKey" if name.which is None else "NoSuchVersion"
        self._record_predicted_object(
            name, Refused(code, f"an earlier operation deletes or renames {name.key[:200]!r}")
        )

    def record_object_tagged(self, name: ObjectName, tags: dict[str, str]) -> None:
        self._tags[name] = tags

    def _record_predicted_object(self, name: ObjectName, outcome: PredictedSource | Refused) -> None:
        self._written[name] = outcome
        self._tags.pop(name, None)

    async def _read_stored_source(self, name: ObjectName, call: Call) -> PredictedSource:
        try:
            found = await self.reads.find(name.bucket, name.key, call, with_holders=True, version=name.which)
        except Refused as error:
            if error.code == "MethodNotAllowed":
                raise Refused("InvalidRequest", "the source is a delete marker, which has no content") from error
            # Drop the error's details, which would become response headers.
            raise Refused(error.code, error.message) from error
        version = found.version
        properties = NewObject(
            ObjectDescription(version.content_type, version.headers, version.user_metadata, version.tags),
            tuple(grant for grant in version.acl or () if grant.grantee not in (version.owner, found.bucket.owner)),
            encryption=self.reads.reported_encryption(version),
            storage_class="" if version.storage_class is None else version.storage_class.name,
        )
        return PredictedSource(properties, found, version.revision)
