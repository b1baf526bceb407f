"""Ann's bucket, which each test of this folder has: its contents, forms for it, and who may use it."""

import json

from api.protocols.s3.protocol import xml
from tests.api.protocols.s3 import browser_forms
from tests.api.protocols.s3.signed_client import TwoUsers
from tests.api.users import ANN_SECRET

BOB = {"CanonicalUser": "bob-id"}
FORM = {"content-type": browser_forms.CONTENT_TYPE}
ENABLED = b"<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>"


def statement(principal: object, actions: str | list[str], *resources: str, **more: object) -> dict[str, object]:
    """A statement on resources in Ann's bucket, by default one that allows."""
    arns = [f"arn:aws:s3:::anns{resource}" for resource in resources]
    return {"Effect": "Allow", "Principal": principal, "Action": actions, "Resource": arns, **more}


async def set_policy(on: TwoUsers, *statements: dict[str, object]) -> None:
    """Replace the policy of Ann's bucket."""
    document = json.dumps({"Version": "2012-10-17", "Statement": statements}).encode()
    answer = await on.ann("PUT", "/anns?policy", document)
    assert answer.status == 204, answer.body


async def allow(on: TwoUsers, principal: object, actions: str | list[str], *resources: str) -> None:
    """Replace the policy of Ann's bucket by one that allows this."""
    await set_policy(on, statement(principal, actions, *resources))


async def use_acls(on: TwoUsers) -> None:
    """Let the lists of Ann's bucket and its objects have an effect."""
    rule = b"<OwnershipControls><Rule><ObjectOwnership>ObjectWriter</ObjectOwnership></Rule></OwnershipControls>"
    assert (await on.ann("PUT", "/anns?ownershipControls", rule)).status == 200
    assert (await on.ann("DELETE", "/anns?publicAccessBlock")).status == 204


async def keys(on: TwoUsers) -> list[str | None]:
    """All keys in Ann's bucket."""
    listed = xml.parse((await on.ann("GET", "/anns")).body, "ListBucketResult")
    return [node.value("Key") for node in listed.all("Contents")]


def anns_form(
    fields: dict[str, str],
    conditions: list[browser_forms.Condition] | None = None,
    *,
    bucket: str = "anns",
    minutes: float = 600,
) -> dict[str, str]:
    """The fields of a form, by default for Ann's bucket, signed with her key."""
    return browser_forms.signed(bucket, fields, conditions, access_key="ANNKEY", secret_key=ANN_SECRET, minutes=minutes)


def bobs_form(on: TwoUsers, fields: dict[str, str]) -> dict[str, str]:
    """The fields of a form for Ann's bucket, signed by Bob."""
    return browser_forms.signed("anns", fields, access_key=on.bob.access, secret_key=on.bob.secret)
