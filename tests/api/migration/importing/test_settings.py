"""An import keeps the settings that others have made here, and does not make their objects public."""

import json
from collections.abc import Callable
from dataclasses import dataclass

import pytest

from api.client.s3 import S3Client
from api.migration.importing.settings import get_versioning, set_versioning

# A fixture.
from tests.api.migration.importing.between_clusters import _environment, blocking, in_thread, read, run  # noqa: F401
from tests.api.migration.importing.buckets import put
from trilith._client.settings import ConnectionSettings


@dataclass
class Stores:
    """Two clusters with the bucket `box`. `imported` runs the command, and returns the settings that it names."""

    source: S3Client
    here: S3Client
    imported: Callable[..., dict[str, str]]


@pytest.fixture
async def stores(source: ConnectionSettings, target: ConnectionSettings, old: S3Client, new: S3Client) -> Stores:
    def imported(code: int = 0) -> dict[str, str]:
        done = run(source, target, "box", "--json")
        assert done.exit_code == code, (done.output, done.exception)
        return dict(line.split(": ", 2)[1:] for line in json.loads(done.stdout)["not_copied"])

    for client in (old, new):
        await in_thread(client.call_for_headers, "PUT", "/box")
    return Stores(old, new, imported)


def set_all(client: S3Client, word: str) -> None:
    """Set a public policy, CORS rules and tags that have the word in them."""
    statement = {"Effect": "Allow", "Principal": "*", "Action": "s3:GetObject", "Resource": f"arn:aws:s3:::box/{word}*"}
    rule = f"<AllowedOrigin>https://{word}.test</AllowedOrigin><AllowedMethod>GET</AllowedMethod>"
    for name, document in {
        "policy": json.dumps({"Version": "2012-10-17", "Statement": [statement]}),
        "cors": f"<CORSConfiguration><CORSRule>{rule}</CORSRule></CORSConfiguration>",
        "tagging": f"<Tagging><TagSet><Tag><Key>a</Key><Value>{word}</Value></Tag></TagSet></Tagging>",
    }.items():
        client.send_bytes("PUT", "/box", document.encode(), {name: ""}).body()


def delete_all(client: S3Client) -> None:
    for name in ("policy", "cors", "tagging"):
        client.call("DELETE", "/box", query={name: ""}).body()


def count(client: S3Client, word: str) -> int:
    return sum(word in read(client, name) for name in ("policy", "cors", "tagging"))


def set_acl(client: S3Client, acl: str) -> None:
    for name in ("publicAccessBlock", "ownershipControls"):
        client.call("DELETE", "/box", query={name: ""}).body()
    client.call("PUT", "/box", query={"acl": ""}, headers={"x-amz-acl": acl}).body()


ALL = {"the policy", "CORS rules", "tags"}


@pytest.mark.exhaustive
@blocking
def test_settings_that_exist_here_stay_and_are_named(stores: Stores) -> None:
    set_all(stores.source, "theirs")
    set_all(stores.here, "mine")
    set_versioning(stores.source, "box", "Suspended")
    set_versioning(stores.here, "box", "Enabled")
    assert set(stores.imported(code=8)) == {*ALL, "versioning"}
    assert (count(stores.here, "mine"), get_versioning(stores.here, "box")) == (3, "Enabled")
    set_all(stores.here, "theirs")
    assert set(stores.imported(code=8)) == {"versioning"}
    delete_all(stores.source)
    assert "public policy in this cluster is kept" in stores.imported(code=8)["the policy"]
    assert count(stores.here, "theirs") == 3


@pytest.mark.exhaustive
@blocking
def test_later_runs_change_and_revoke_what_an_import_has_set(stores: Stores) -> None:
    put(stores.source, "box", "x", b"1")
    set_acl(stores.source, "public-read")
    for word, state in (("first", "Enabled"), ("second", "Suspended")):
        set_all(stores.source, word)
        set_versioning(stores.source, "box", state)
        assert (stores.imported(), count(stores.here, word), get_versioning(stores.here, "box")) == ({}, 3, state)
    assert "AllUsers" in read(stores.here, "acl")
    delete_all(stores.source)
    set_acl(stores.source, "private")
    assert (stores.imported(), count(stores.here, "second")) == ({}, 0)
    assert "AllUsers" not in read(stores.here, "acl")


@pytest.mark.exhaustive
@blocking
def test_what_was_corrected_or_removed_here_is_not_reverted(stores: Stores) -> None:
    set_all(stores.source, "theirs")
    set_acl(stores.source, "public-read")
    set_versioning(stores.source, "box", "Enabled")
    assert stores.imported() == {}
    set_all(stores.here, "mine")
    set_acl(stores.here, "private")
    set_versioning(stores.here, "box", "Suspended")
    put(stores.source, "box", "x", b"1")
    assert set(stores.imported(code=8)) == {*ALL, "its access control list", "versioning"}
    assert (count(stores.here, "mine"), get_versioning(stores.here, "box")) == (3, "Suspended")
    assert "AllUsers" not in read(stores.here, "acl")
    delete_all(stores.here)
    assert set(stores.imported(code=8)) >= ALL
    assert count(stores.here, "theirs") == 0


@blocking
def test_objects_from_elsewhere_do_not_become_public(stores: Stores) -> None:
    put(stores.here, "box", "secret", b"1")
    put(stores.source, "box", "page", b"1")
    set_all(stores.source, "s")
    set_acl(stores.source, "public-read")
    flag = b"<BlockPublicAcls>false</BlockPublicAcls>"
    block = b"<PublicAccessBlockConfiguration>%b</PublicAccessBlockConfiguration>" % flag
    stores.source.send_bytes("PUT", "/box", block, {"publicAccessBlock": ""}).body()
    named = stores.imported(code=8)
    assert set(named) == {"the policy", "its access control list", "the public access block"}
    assert all("such as 'secret'" in why for why in named.values())
    assert (read(stores.here, "policy"), "AllUsers" in read(stores.here, "acl")) == ("", False)
    assert "s.test" in read(stores.here, "cors")
    stores.here.call("DELETE", "/box/secret").body()
    assert stores.imported() == {}
    assert read(stores.here, "policy") == read(stores.source, "policy")
    assert "AllUsers" in read(stores.here, "acl")
