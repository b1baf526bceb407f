"""Reads and changes the access rules of a bucket: policy, ACL, ownership and public access block.

A change is checked against the other rules of the bucket. If those rules change before the commit, the check is
repeated.
"""

from collections.abc import Callable, Collection, Iterable
from dataclasses import dataclass, replace
from functools import partial

import msgspec

from api.core.access.authorizer import Authorizer
from api.core.access.call import Call
from api.core.access.identities import (
    REMOVED_SETTING,
    bucket_rules,
    decode_ownership,
    decode_public_access_block,
    encode_setting,
    encode_stored_policy,
    stored_policy_document,
)
from api.core.access.policies.acl import ownership_allows_acl
from api.core.access.policies.decision import Bucket as Rules
from api.core.access.policies.decision import decide
from api.core.access.policies.document import Policy, parse
from api.core.access.policies.json_text import TEXT_BYTES_MAX
from api.core.access.policies.minio_buckets import adapt_minio_policy_to_s3
from api.core.access.policies.public_access import blocks_acl, blocks_policy
from api.core.access.principal import Context
from api.core.operations.buckets import Buckets, setting_etag
from api.core.operations.permissions.access_modes import (
    AccessMode,
    AccessReport,
    Exposure,
    Openness,
    build_access_report,
    find_folder_exposures,
    find_public_folders,
    is_website_by_access_mode,
    policy_with_access_mode,
    policy_with_public_folder,
    policy_with_website,
    policy_without_public_folders,
)
from api.core.operations.permissions.accounts import Accounts
from api.core.operations.permissions.privacy import refuse_if_public, verify_exposures
from api.core.operations.settings.website import WEBSITE
from cluster.errors import Refused, Unavailable
from cluster.text import decode_text
from metaraft.protocol.iam.model import (
    BUCKET_ACL,
    BUCKET_OWNERSHIP,
    BUCKET_POLICY,
    BUCKET_PUBLIC_ACCESS_BLOCK,
    Acl,
    Ownership,
    PublicAccessBlock,
)

CONFIRM_REMOVAL_HEADER = "x-amz-confirm-remove-self-bucket-access"
"""The header with which a client confirms a policy that would prevent the client from changing the policy again."""

ENABLE_ACLS_HINT = 'Buckets that are created with `new_buckets = "acls"` in [s3] of cluster.toml accept such an ACL.'
"""A hint that is appended to the error when a bucket's default rules refuse an ACL."""

POLICY_BODY_BYTES_MAX = 4 * TEXT_BYTES_MAX
"""The maximum size of a request body with a policy. It allows four bytes per character, because a policy may be sent in
UTF-32."""


@dataclass(frozen=True, slots=True)
class BucketAccess:
    """Operations on the access rules of a bucket. With `new_with_acls`, new buckets accept ACLs, including public
    ACLs. With `adapts_minio_policies`, a policy may have the forms that only MinIO accepts."""

    buckets: Buckets
    authorizer: Authorizer
    accounts: Accounts
    new_with_acls: bool = False
    adapts_minio_policies: bool = False

    def initial_settings(self, ownership: Ownership | None = None) -> dict[str, bytes]:
        """Return the access settings of a new bucket that differ from the defaults. `ownership` is the object ownership
        that the client requested."""
        return settings_that_enable_acls(ownership) if self.new_with_acls else {}

    async def rules(self, bucket: str, call: Call) -> Rules:
        """Return the current access rules of a bucket. Raises Refused (NoSuchBucket)."""
        return bucket_rules(await self.buckets.get_access_settings(bucket, call))

    # ---- policy

    async def policy(self, bucket: str, call: Call) -> bytes:
        """Return a bucket's policy exactly as it was set. Raises Refused (NoSuchBucketPolicy) if the bucket has
        none."""
        return (await self.policy_with_etag(bucket, call))[0]

    async def policy_with_etag(self, bucket: str, call: Call) -> tuple[bytes, str]:
        """Return the result of `policy`, and the entity tag for a conditional change."""
        found = (await self.buckets.get_setting(bucket, BUCKET_POLICY, call)).value
        if found is None:
            raise Refused("NoSuchBucketPolicy", "The bucket policy does not exist", detail={"bucket": bucket})
        return stored_policy_document(found.decode()).encode(), setting_etag(found)

    async def set_policy(
        self,
        bucket: str,
        document: bytes,
        call: Call,
        context: Context,
        *,
        confirmed: bool = False,
        if_match: tuple[str, ...] | None = None,
    ) -> None:
        """Replace a bucket's policy. Raises the errors of `check_policy` and of `Buckets.set_setting`."""
        if self.adapts_minio_policies:
            if (adapted := adapt_minio_policy_to_s3(document, bucket)) is None:
                await self.delete_policy(bucket, call, if_match)
                return
            document = adapted
        policy = await self.check_policy(bucket, document, call, context, confirmed=confirmed)
        stored = encode_stored_policy(_policy_document_to_store(document, policy).decode(), policy.incarnations)
        await self.buckets.set_setting(bucket, BUCKET_POLICY, stored.encode(), call, if_match)

    async def check_policy(
        self, bucket: str, document: bytes, call: Call, context: Context, *, confirmed: bool = False
    ) -> Policy:
        """Parse a policy, and check that the caller could set it.

        Raises Refused: MalformedPolicy; AccessDenied if the policy is public and the bucket blocks public policies, or
        if the caller could not change the policy again. `confirmed` turns that last check off.
        """
        # This read refreshes the bucket's cached access rules, because no commit follows that would detect stale rules.
        await self.buckets.find(bucket, call)
        policy = await self.accounts.bind_policy_to_principal_ids(parse(document, "bucket", bucket), call)

        def accept(rules: Rules) -> None:
            check_policy_allowed(policy, rules)
            if not (confirmed or _may_still_change_policy(policy, bucket, rules, call, context)):
                message = (
                    "this policy would not allow you to change it again; to set it anyway, "
                    f"send the header {CONFIRM_REMOVAL_HEADER}: true"
                )
                raise Refused("AccessDenied", message)

        await self.authorizer.check_bucket_rules(bucket, call, accept)
        return policy

    async def delete_policy(self, bucket: str, call: Call, if_match: tuple[str, ...] | None = None) -> None:
        """Delete the policy, if there is one."""
        await self.buckets.set_setting(bucket, BUCKET_POLICY, None, call, if_match)

    async def get_access_mode(self, bucket: str, call: Call) -> AccessReport:
        """Return the access mode of a bucket (its preset for anonymous access), and any other settings that make the
        bucket public."""
        return build_access_report(await self.rules(bucket, call), bucket)

    async def set_access_mode(self, bucket: str, mode: AccessMode, call: Call) -> AccessReport:
        """Change the access mode. Raises Refused (AccessDenied if the bucket blocks public access; MalformedPolicy if
        the policy gets too large), Unavailable (AccessChanged).

        If the mode is private and other rules keep the bucket public, sets the mode and raises Refused (StillPublic).
        """
        rules, _ = await self._edit_policy(
            bucket, lambda old: policy_with_access_mode(_policy_text(old), bucket, mode), call, opens=mode != "private"
        )
        report = build_access_report(rules, bucket)
        if mode != "private":
            return report
        refuse_if_public(bucket, await self._verify(rules, bucket, "", report.still_public, call))
        return msgspec.structs.replace(report, still_public=())

    async def set_folder_access(self, bucket: str, folder: str, openness: Openness | None, call: Call) -> AccessReport:
        """Make a folder public, or private again if `openness` is None. Raises the same errors as `set_access_mode`."""
        rules, has_changed = await self._edit_policy(
            bucket,
            lambda old: policy_with_public_folder(_policy_text(old), bucket, folder, openness),
            call,
            opens=openness is not None,
        )
        report = build_access_report(rules, bucket)
        if openness is not None:
            return report
        exposures = find_folder_exposures(rules, bucket, folder)
        refuse_if_public(f"{bucket}/{folder}", await self._verify(rules, bucket, folder, exposures, call))
        return msgspec.structs.replace(report, was_public=has_changed)

    async def close_public_folders(self, bucket: str, folders: Collection[str], call: Call) -> None:
        """Remove what `set_folder_access` has opened for these folders. Raises Unavailable (AccessChanged)."""
        edit = partial(policy_without_public_folders, bucket=bucket, folders=folders)
        await self._edit_policy(bucket, edit, call, opens=False)

    async def open_website(self, bucket: str, call: Call) -> None:
        """Let everybody read the objects of a bucket, but not list them. Raises the errors of `set_access_mode`.

        If the bucket already is a website through the access mode public-read, that mode is replaced.
        """
        is_website = await WEBSITE.get(self.buckets, bucket, call) is not None

        def edit(old: Rules) -> str | None:
            policy = _policy_text(old)
            if is_website and is_website_by_access_mode(policy, bucket):
                policy = policy_with_access_mode(policy, bucket, "private")
            return policy_with_website(policy, bucket, is_published=True)

        await self._edit_policy(bucket, edit, call, opens=True)

    async def remove_website(self, bucket: str, call: Call) -> Rules:
        """Close what `open_website` has opened, stop serving the website, and return the bucket's new rules."""
        rules, _ = await self._edit_policy(
            bucket, lambda old: policy_with_website(_policy_text(old), bucket, is_published=False), call, opens=False
        )
        await WEBSITE.put(self.buckets, bucket, None, call)
        return rules

    async def turn_website_off(self, bucket: str, call: Call) -> None:
        """Remove the website. Then raise Refused (StillPublic) if anything but a public subfolder keeps the bucket
        public."""
        rules = await self.remove_website(bucket, call)
        rest = policy_without_public_folders(rules, bucket, {*find_public_folders(rules, bucket)[0]} - {""})
        if not rules.is_restricted_to_owner:
            rules = replace(rules, policy=None if rest is None else parse(rest, "bucket", bucket))
        exposures = await self._verify(rules, bucket, "", find_folder_exposures(rules, bucket, ""), call)
        refuse_if_public(f"the website is off, but {bucket}", exposures)

    async def _verify(
        self, rules: Rules, bucket: str, folder: str, exposures: Iterable[Exposure], call: Call
    ) -> list[Exposure]:
        return await verify_exposures(self.buckets.meta, rules, bucket, folder, exposures, call.without_authorization())

    async def _edit_policy(
        self, bucket: str, edit: Callable[[Rules], str | None], call: Call, *, opens: bool
    ) -> tuple[Rules, bool]:
        """Edit a bucket's policy. Return the bucket's new rules, and whether the policy has changed."""
        # Bypass the cache: if nothing changes, no commit follows that would detect a stale policy.
        old = await self.rules(bucket, call)
        if (document := edit(old)) == _policy_text(old) and not opens:
            return old, False
        before = old.policy
        policy = None if document is None else parse(document, "bucket", bucket)
        if policy is not None and before is not None and before.incarnations:
            policy = policy.bind(before.incarnations)

        is_stored = False

        def accept(rules: Rules) -> None:
            if is_stored:  # the call's later reads and commits repeat this check
                return
            if _encode_stored_policy(before) != _encode_stored_policy(rules.policy):
                raise Unavailable(
                    "AccessChanged", f"the policy of the bucket {bucket!r} has just been changed; try again"
                )
            if policy is not None and opens:
                check_policy_allowed(policy, rules)
                if rules.block.restrict_buckets:
                    raise _public_access_error("restricts public buckets to its owner")

        rules = await self.authorizer.check_bucket_rules(bucket, call, accept)
        stored = _encode_stored_policy(policy)
        if has_changed := stored != _encode_stored_policy(before):
            await self.buckets.set_setting(bucket, BUCKET_POLICY, None if stored is None else stored.encode(), call)
        is_stored = True
        return replace(rules, policy=policy), has_changed

    # ---- ACL, ownership, public access block

    async def set_acl(self, bucket: str, acl: Acl, call: Call) -> None:
        """Replace the ACL of the bucket. Under BucketOwnerEnforced an ACL has no effect, and is not stored.

        Raises the errors of `check_acl_allowed`.
        """
        rules = await self.authorizer.check_bucket_rules(bucket, call, partial(check_acl_allowed, acl=acl))
        if rules.ownership != "BucketOwnerEnforced":
            await self.buckets.set_setting(bucket, BUCKET_ACL, encode_setting(acl), call)

    async def ownership(self, bucket: str, call: Call) -> Ownership | None:
        """Return the object ownership setting of a bucket, or None if the setting was removed."""
        settings = (await self.buckets.get_access_settings(bucket, call)).settings
        return None if settings.get(BUCKET_OWNERSHIP) == REMOVED_SETTING else decode_ownership(settings)

    async def set_ownership(self, bucket: str, ownership: Ownership | None, call: Call) -> None:
        """Change who owns new objects, or remove the setting. Raises Refused (InvalidBucketAclWithObjectOwnership if
        the bucket's ACL would lose its effect)."""

        def accept(rules: Rules) -> None:
            if ownership == "BucketOwnerEnforced" != rules.ownership and not ownership_allows_acl(
                ownership, rules.owner, rules.acl
            ):
                message = "Bucket cannot have ACLs set with ObjectOwnership's BucketOwnerEnforced setting"
                raise Refused("InvalidBucketAclWithObjectOwnership", message)

        await self.authorizer.check_bucket_rules(bucket, call, accept)
        await self.buckets.set_setting(
            bucket, BUCKET_OWNERSHIP, REMOVED_SETTING if ownership is None else encode_setting(ownership), call
        )

    async def get_public_access_block(self, bucket: str, call: Call) -> PublicAccessBlock | None:
        """Return the public access block of a bucket, or None if it was removed."""
        settings = (await self.buckets.get_access_settings(bucket, call)).settings
        return (
            None
            if settings.get(BUCKET_PUBLIC_ACCESS_BLOCK) == REMOVED_SETTING
            else decode_public_access_block(settings)
        )

    async def set_public_access_block(self, bucket: str, block: PublicAccessBlock | None, call: Call) -> None:
        """Replace or remove the public access block."""
        value = REMOVED_SETTING if block is None else encode_setting(block)
        await self.buckets.set_setting(bucket, BUCKET_PUBLIC_ACCESS_BLOCK, value, call)


def settings_that_enable_acls(ownership: Ownership | None = None) -> dict[str, bytes]:
    """Return the initial settings of a bucket that accepts ACLs."""
    return {BUCKET_OWNERSHIP: encode_setting(ownership or "ObjectWriter"), BUCKET_PUBLIC_ACCESS_BLOCK: REMOVED_SETTING}


def check_acl_allowed(rules: Rules, acl: Acl) -> None:
    """Check that a bucket accepts an ACL.

    Raises Refused: AccessControlListNotSupported if the bucket has ACLs turned off and `acl` is not just the owner's
    own; AccessDenied if `acl` is public and the bucket blocks public ACLs.
    """
    if not ownership_allows_acl(rules.ownership, rules.owner, acl):
        message = (
            "The bucket does not allow ACLs: its owner owns all objects in it (BucketOwnerEnforced)."
            f" PutBucketOwnershipControls changes that. {ENABLE_ACLS_HINT}"
        )
        raise Refused("AccessControlListNotSupported", message)
    if blocks_acl(rules.block, acl):
        raise _public_access_error(f"refuses public ACLs. DeletePublicAccessBlock changes that. {ENABLE_ACLS_HINT}")


def check_policy_allowed(policy: Policy, rules: Rules) -> None:
    """Check that a bucket accepts a policy. Raises Refused (AccessDenied) if the policy is public and the bucket blocks
    public policies."""
    if blocks_policy(rules.block, policy):
        raise _public_access_error("refuses public policies")


def _public_access_error(how: str) -> Refused:
    return Refused("AccessDenied", f"the public access block of the bucket {how}")


def _may_still_change_policy(policy: Policy, bucket: str, rules: Rules, call: Call, context: Context) -> bool:
    """Return whether the caller could still replace the policy after it takes effect."""
    changed = replace(rules, policy=policy)
    arn = f"arn:aws:s3:::{bucket}"
    return decide(call.principal.caller, "s3:PutBucketPolicy", arn, context.facts(), changed).allowed


def _policy_text(rules: Rules) -> str | None:
    return None if rules.policy is None else rules.policy.text


def _encode_stored_policy(policy: Policy | None) -> str | None:
    return None if policy is None else encode_stored_policy(policy.text, policy.incarnations)


def _policy_document_to_store(document: bytes, policy: Policy) -> bytes:
    """Return the policy document as it was sent, but without a byte-order mark, which JSON parsers refuse.

    The result is in UTF-8. It is `policy.text` if the document is padded beyond the size limit.
    """
    document = decode_text(document).encode()
    return document if len(document) <= TEXT_BYTES_MAX else policy.text.encode()
