"""Authorizes each step of a transaction as if it were a separate request, with the condition keys of that request.

All decisions belong to one call, so the commit has no effect if the rules behind any decision have changed.
Conditions on an object's tags see the tags from before the transaction.
"""

from copy import replace
from dataclasses import dataclass

from api.core.access.authorizer import Authorizer
from api.core.access.call import Call
from api.core.access.encryption import encryption_condition_keys
from api.core.access.locks import may_bypass_governance
from api.core.access.policies.acl import acl_condition_keys
from api.core.access.policies.actions import action_for_operation
from api.core.access.policies.decision import Bucket as Rules
from api.core.access.policies.public_access import blocks_acl
from api.core.access.preconditions import condition_needs_read_permission
from api.core.access.principal import ConditionValues, Context, access_denied_error, tag_condition_keys
from api.core.operations.transactions.steps import Check, Complete, Copy, Delete, Put, Rename, Step, Tag
from api.core.operations.values import MetadataChanges, NewObject, ObjectDescription
from api.runtime.http.conditions import NO_CONDITION
from api.runtime.http.storage_classes import STORAGE_CLASS
from cluster.errors import Refused
from metaraft.protocol.envelope import ObjectName
from metaraft.protocol.iam.model import Acl

_HEADER_KEY_PREFIXES = ("s3:x-amz-", "s3:if-", "s3:requestobjecttag", "s3:object-lock-")
"""The prefixes of the policy condition keys that come from request headers. The steps of a transaction do not inherit
these keys from the request, because its headers have no effect on a step."""

_SIGNATURE_KEY = "s3:x-amz-content-sha256"
"""The one header-derived condition key that the steps of a transaction inherit from the request, because it describes
the signature of the entire request."""


@dataclass(frozen=True, slots=True)
class StepAuthorizer:
    """Authorizes the steps of one transaction. The methods raise the errors of `Authorizer.require`."""

    authorizer: Authorizer
    context: Context

    async def authorize(self, step: Step, call: Call) -> None:
        """Authorize one step of a transaction, except for the checks that depend on the properties of its source
        object."""
        match step:
            case Put(new=new):
                await self._authorize_write(step, _new_object_condition_keys(new), call)
                await self._authorize_tagging(step, new.description, call)
            case Complete(upload_id=upload_id):
                await self._authorize_write(step, {}, call, upload_id)
            case Copy(source=source, new=new):
                directive = "COPY" if new.description.metadata is None else "REPLACE"
                facts = {
                    "s3:x-amz-copy-source": f"{source.bucket}/{source.key}",
                    "s3:x-amz-metadata-directive": directive,
                }
                await self._authorize_write(step, {**facts, **_new_object_condition_keys(new)}, call)
                await self._authorize_tagging(step, new.description, call)
                await self._authorize_operation("GetObject", source, call)
            case Rename(source=source):
                await self._authorize_operation(
                    "DeleteObject", source, call, _if_match_condition_keys(step.source_condition.if_match)
                )
                await self._authorize_operation("GetObject", source, call)
            case Delete():
                await self._authorize_operation(
                    "DeleteObject", step.name, call, _if_match_condition_keys(step.condition.if_match)
                )
                if condition_needs_read_permission("s3:DeleteObject", step.condition):
                    await self._authorize_read(step.name, call)
            case Tag(tags=tags):
                await self._authorize_operation(
                    "PutObjectTagging" if tags else "DeleteObjectTagging", step.name, call, tag_condition_keys(tags)
                )
                if step.condition != NO_CONDITION:
                    await self._authorize_read(step.name, call)
            case Check():
                await self._authorize_read(step.name, call)

    async def authorize_source(self, step: Copy | Rename, source: NewObject, call: Call) -> None:
        """Authorize the tags that a step copies from its source. For a rename, also authorize the write with all
        properties of the source."""
        if isinstance(step, Rename):
            of_acl = await self._authorize_acl(step, source.acl or (), call)
            await self._authorize_write(step, {**_new_object_condition_keys(source), **of_acl}, call)
        if isinstance(step, Rename) or step.new.description.tags is None:
            await self.authorizer.authorize_tag_copy(
                step.source, step.name, call, self._step_context({}), source.description.tags
            )

    async def hide_missing_source_if_unlistable(self, error: Refused, source: ObjectName, call: Call) -> None:
        """Raise an access error in place of a missing-object error if the caller may not list the source's key."""
        await self.authorizer.hide_missing_object(error, source.bucket, source.key, call, self._step_context({}))

    async def may_bypass_governance_retention(self, name: ObjectName, call: Call) -> bool:
        """Return whether the caller may bypass a retention in GOVERNANCE mode."""
        return await may_bypass_governance(self.authorizer, name, call, self._step_context({}))

    async def _authorize_write(
        self, step: Step, facts: ConditionValues, call: Call, upload_id: bytes | None = None
    ) -> None:
        name, condition = step.name, step.condition
        facts = {**facts, **_if_match_condition_keys(condition.if_match), "s3:objectcreationoperation": "true"}
        if condition.if_none_match == ("*",):
            facts["s3:if-none-match"] = "*"
        await self.authorizer.require(
            "s3:PutObject", name.bucket, name.key, call, self._step_context(facts), upload=upload_id
        )
        if condition_needs_read_permission("s3:PutObject", condition):
            await self._authorize_read(name, call)

    async def _authorize_tagging(
        self, step: Put | Copy, description: ObjectDescription | MetadataChanges, call: Call
    ) -> None:
        if description.tags:
            await self._authorize_operation("PutObjectTagging", step.name, call, tag_condition_keys(description.tags))

    async def _authorize_acl(self, step: Rename, acl: Acl, call: Call) -> ConditionValues:
        """Authorize the ACL that a rename carries over to the new key, and return the ACL's condition keys."""

        def accept(rules: Rules) -> None:
            if rules.ownership != "BucketOwnerEnforced" and blocks_acl(rules.block, acl):
                raise access_denied_error(call.principal, "give an object a public ACL")

        bucket, key, facts = step.name.bucket, step.name.key, acl_condition_keys(acl)
        if (
            not acl
            or (await self.authorizer.check_bucket_rules(bucket, call, accept)).ownership == "BucketOwnerEnforced"
        ):
            return {}
        await self.authorizer.require("s3:PutObjectAcl", bucket, key, call, self._step_context(facts), new=True)
        return facts

    async def _authorize_read(self, name: ObjectName, call: Call) -> None:
        await self.authorizer.authorize_read(name, call, self._step_context({}))

    async def _authorize_operation(
        self, operation: str, name: ObjectName, call: Call, facts: ConditionValues | None = None
    ) -> None:
        action = action_for_operation(operation, version=name.which is not None)
        await self.authorizer.require(action, name.bucket, name.key, call, self._step_context(facts or {}), name.which)

    def _step_context(self, facts: ConditionValues) -> Context:
        """Return the policy evaluation context for one authorization of a transaction step: the request's condition
        keys without those from headers, plus the condition keys in `facts`."""

        def inherited_keys() -> ConditionValues:
            given = self.context.facts().items()
            return {
                key: value for key, value in given if key == _SIGNATURE_KEY or not key.startswith(_HEADER_KEY_PREFIXES)
            }

        return replace(self.context, facts=inherited_keys).with_condition_keys(facts)


def _new_object_condition_keys(new: NewObject | NewObject[MetadataChanges]) -> ConditionValues:
    facts = encryption_condition_keys(new.encryption) | tag_condition_keys(new.description.tags or {})
    return facts | {f"s3:{STORAGE_CLASS}": new.storage_class} if new.storage_class else facts


def _if_match_condition_keys(if_match: tuple[str, ...] | None) -> ConditionValues:
    """Return the `s3:if-match` condition key as an equivalent If-Match header would set it."""
    if if_match is None:
        return {}
    return {"s3:if-match": ", ".join(etag if etag == "*" else f'"{etag}"' for etag in if_match)}
