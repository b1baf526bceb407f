"""A request is decided by the very version that it reads or changes, also if another one has just replaced it (S20)."""

from collections.abc import Awaitable, Callable

import pytest

from api.core.access.authorizer import Authorizer
from tests.api.protocols.s3.signed_client import TwoUsers, two_users
from tests.security.anns_bucket import BOB, ENABLED, set_policy, statement, use_acls

SECRET = b"only for Ann"
TAGS = b"<Tagging><TagSet><Tag><Key>shared</Key><Value>yes</Value></Tag></TagSet></Tagging>"
COPY = {"x-amz-copy-source": "/anns/k"}

REQUESTS = {
    "get": ("GET", "/anns/k", b"", {}),
    "head": ("HEAD", "/anns/k", b"", {}),
    "get acl": ("GET", "/anns/k?acl", b"", {}),
    "put acl": ("PUT", "/anns/k?acl", b"", {"x-amz-grant-read": 'id="bob-id"'}),
    "copy": ("PUT", "/bobs/copy", b"", COPY | {"x-amz-tagging-directive": "REPLACE"}),
    "get tags": ("GET", "/anns/k?tagging", b"", {}),
    "put tags": ("PUT", "/anns/k?tagging", TAGS, {}),
    "delete tags": ("DELETE", "/anns/k?tagging", b"", {}),
    "delete": ("DELETE", "/anns/k", b"", {}),
}
BY_ACL = ("get", "head", "get acl", "put acl", "copy")


def after_next_decision(monkeypatch: pytest.MonkeyPatch, change: Callable[[], Awaitable[object]]) -> list[object]:
    """Make a change right after the next read of an object for a decision. The list gets its result."""
    real, changed = Authorizer._read_version, []

    async def read_version(*arguments):
        found = await real(*arguments)
        monkeypatch.setattr(Authorizer, "_read_version", real)
        changed.append(await change())
        return found

    monkeypatch.setattr(Authorizer, "_read_version", read_version)
    return changed


async def share_by_tag(on: TwoUsers) -> dict[str, str]:
    shared = {"StringEquals": {"s3:ExistingObjectTag/shared": "yes"}}
    await set_policy(on, statement(BOB, "s3:*", "/*", Condition=shared))
    return {"x-amz-tagging": "shared=yes"}


async def share_by_acl(_: TwoUsers) -> dict[str, str]:
    return {"x-amz-grant-full-control": 'id="bob-id"'}


@pytest.mark.parametrize(("share", "names"), [(share_by_acl, BY_ACL), (share_by_tag, tuple(REQUESTS))])
@pytest.mark.slow
async def test_s20_permissions_on_an_object_do_not_reach_the_one_that_replaces_it(monkeypatch, share, names) -> None:
    async with two_users() as on:
        await use_acls(on)
        shared = await share(on)
        for name in names:
            for replaced_by, allowed in ((shared | {"x-amz-meta-same": "rights"}, True), ({}, False)):
                assert (await on.ann("PUT", "/anns/k", b"for Bob", shared)).status == 200
                changed = after_next_decision(
                    monkeypatch, lambda new=replaced_by: on.ann("PUT", "/anns/k", SECRET, new)
                )
                answer = await on.bob(*REQUESTS[name])
                assert changed, name
                assert answer.status in ((200, 204) if allowed else (403,)), (name, allowed)
            assert (await on.bob("GET", "/anns/k")).status == 403, name
            assert (await on.ann("GET", "/anns/k")).body == SECRET, name


async def test_s20_a_deny_by_a_tag_holds_for_an_object_that_has_just_been_stored(monkeypatch) -> None:
    async with two_users() as on:
        private = {"StringEquals": {"s3:ExistingObjectTag/private": "yes"}}
        denied = {**statement(BOB, "s3:*", "/*", Condition=private), "Effect": "Deny"}
        await set_policy(on, statement(BOB, "s3:*", "/*"), denied)
        for method in ("GET", "DELETE"):
            target = f"/anns/{method}"
            tagged = {"x-amz-tagging": "private=yes"}
            after_next_decision(monkeypatch, lambda target=target, tags=tagged: on.ann("PUT", target, SECRET, tags))
            assert (await on.bob(method, target)).status == 403
            assert (await on.ann("GET", target)).body == SECRET


async def test_commands_that_depend_on_missing_objects_and_delete_markers_are_applied() -> None:
    async with two_users() as on:
        await use_acls(on)
        assert (await on.ann("PUT", "/anns?versioning", ENABLED)).status == 200
        for target in ("missing", "missing", "k?versionId=null", "k?versionId=null", "k?versionId=" + "f" * 16):
            assert (await on.ann("DELETE", f"/anns/{target}")).status == 204, target
        marker = (await on.ann("DELETE", "/anns/k")).headers["x-amz-version-id"]
        assert (await on.ann("DELETE", f"/anns/k?versionId={marker}")).status == 204
