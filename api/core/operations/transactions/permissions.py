"""Authorizes each step of a transaction as if it were a separate request, with the condition keys of that request.

All decisions belong to one call, so the commit has no effect if the rules behind any decision have changed.
"""

from copy import replace
from dataclasses import dataclass

from api.core.access.authorizer import Authorizer
from api.core.access.call import Call
from api.core.access.encryption import choice_facts
from api.core.access.locks import may_bypass
from api.core.access.policies.acl import acl_facts
from api.core.access.policies.actions import action_of
from api.core.access.policies.decision import Bucket as Rules
from api.core.access.policies.public_access import blocks_acl
from api.core.access.preconditions import condition_needs_read
from api.core.access.principal import Context, Facts, denied, tag_facts
from api.core.operations.transactions.steps import Check, Complete, Copy, Delete, Put, Rename, Step, Tag
from api.core.operations.values import Changes, Description, NewObject
from api.runtime.http.conditions import NO_CONDITION
from api.runtime.http.storage_classes import STORAGE_CLASS
from cluster.errors import Refused
from metaraft.protocol.envelope import ObjectName
from metaraft.protocol.iam.model import Acl

_OF_HEADERS = ("s3:x-amz-", "s3:if-", "s3:requestobjecttag", "s3:object-lock-")
"""The prefixes of the condition keys that come from request headers. Steps do not inherit these keys, because the
headers have no effect on a step."""

_OF_SIGNATURE = "s3:x-amz-content-sha256"
"""The one header-derived condition key that steps do inherit, because it describes the signature of the entire
request."""


@dataclass(frozen=True, slots=True)
class Rights:
    """Authorizes the steps of one transaction. The methods raise the errors of `Authorizer.require`."""

    authorizer: Authorizer
    context: Context

    async def require(self, step: Step, call: Call) -> None:
        """Authorize a step, except for the checks that depend on the properties of its source object."""
        match step:
            case Put(new=new):
                await self._write(step, _new_facts(new), call)
                await self._require_tagging(step, new.description, call)
            case Complete(upload_id=upload_id):
                await self._write(step, {}, call, upload_id)
            case Copy(source=source, new=new):
                directive = "COPY" if new.description.metadata is None else "REPLACE"
                facts = {
                    "s3:x-amz-copy-source": f"{source.bucket}/{source.key}",
                    "s3:x-amz-metadata-directive": directive,
                }
                await self._write(step, {**facts, **_new_facts(new)}, call)
                await self._require_tagging(step, new.description, call)
                await self._require("GetObject", source, call)
            case Rename(source=source):
                await self._require("DeleteObject", source, call, _match_facts(step.source_condition.if_match))
                await self._require("GetObject", source, call)
            case Delete():
                await self._require("DeleteObject", step.name, call, _match_facts(step.condition.if_match))
                if condition_needs_read("s3:DeleteObject", step.condition):
                    await self._read(step.name, call)
            case Tag(tags=tags):
                await self._require(
                    "PutObjectTagging" if tags else "DeleteObjectTagging", step.name, call, tag_facts(tags)
                )
                if step.condition != NO_CONDITION:
                    await self._read(step.name, call)
            case Check():
                await self._read(step.name, call)

    async def require_source(self, step: Copy | Rename, source: NewObject, call: Call) -> None:
        """Authorize the tags that a step copies from its source. For a rename, also authorize the write with all
        properties of the source."""
        if isinstance(step, Rename):
            of_acl = await self._require_acl(step, source.acl or (), call)
            await self._write(step, {**_new_facts(source), **of_acl}, call)
        if isinstance(step, Rename) or step.new.description.tags is None:
            await self.authorizer.require_tags(step.source, step.name, call, self._with({}), source.description.tags)

    async def hide_missing(self, error: Refused, source: ObjectName, call: Call) -> None:
        """Raise an access error in place of a missing-object error if the caller may not list the source's key."""
        await self.authorizer.hide_missing(error, source.bucket, source.key, call, self._with({}))

    async def may_bypass(self, name: ObjectName, call: Call) -> bool:
        """Return whether the caller may bypass a retention in GOVERNANCE mode."""
        return await may_bypass(self.authorizer, name, call, self._with({}))

    async def _write(self, step: Step, facts: Facts, call: Call, upload_id: bytes | None = None) -> None:
        name, condition = step.name, step.condition
        facts = {**facts, **_match_facts(condition.if_match), "s3:objectcreationoperation": "true"}
        if condition.if_none_match == ("*",):
            facts["s3:if-none-match"] = "*"
        await self.authorizer.require("s3:PutObject", name.bucket, name.key, call, self._with(facts), upload=upload_id)
        if condition_needs_read("s3:PutObject", condition):
            await self._read(name, call)

    async def _require_tagging(self, step: Put | Copy, description: Description | Changes, call: Call) -> None:
        if description.tags:
            await self._require("PutObjectTagging", step.name, call, tag_facts(description.tags))

    async def _require_acl(self, step: Rename, acl: Acl, call: Call) -> Facts:
        """Authorize the ACL that a rename carries over to the new key, and return the ACL's condition keys."""

        def accept(rules: Rules) -> None:
            if rules.ownership != "BucketOwnerEnforced" and blocks_acl(rules.block, acl):
                raise denied(call.principal, "give an object a public ACL")

        bucket, key, facts = step.name.bucket, step.name.key, acl_facts(acl)
        if not acl or (await self.authorizer.check(bucket, call, accept)).ownership == "BucketOwnerEnforced":
            return {}
        await self.authorizer.require("s3:PutObjectAcl", bucket, key, call, self._with(facts), new=True)
        return facts

    async def _read(self, name: ObjectName, call: Call) -> None:
        await self.authorizer.require_read(name, call, self._with({}))

    async def _require(self, operation: str, name: ObjectName, call: Call, facts: Facts | None = None) -> None:
        action = action_of(operation, version=name.which is not None)
        await self.authorizer.require(action, name.bucket, name.key, call, self._with(facts or {}), name.which)

    def _with(self, facts: Facts) -> Context:
        """Return the context for one decision: the request's condition keys without those from headers, plus
        `facts`."""

        def of_request() -> Facts:
            given = self.context.facts().items()
            return {key: value for key, value in given if key == _OF_SIGNATURE or not key.startswith(_OF_HEADERS)}

        return replace(self.context, facts=of_request).with_facts(facts)


def _new_facts(new: NewObject | NewObject[Changes]) -> Facts:
    facts = choice_facts(new.encryption) | tag_facts(new.description.tags or {})
    return facts | {f"s3:{STORAGE_CLASS}": new.storage_class} if new.storage_class else facts


def _match_facts(if_match: tuple[str, ...] | None) -> Facts:
    """Return the `s3:if-match` condition key as an equivalent If-Match header would set it."""
    if if_match is None:
        return {}
    return {"s3:if-match": ", ".join(etag if etag == "*" else f'"{etag}"' for etag in if_match)}
