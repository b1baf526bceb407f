"""An import publishes nothing that needs a key at the source, and deletes only what the source has deleted."""

import json

import pytest

from api.client.s3 import S3Client
from api.migration.importing.lifecycle import without_additional_expiry
from api.migration.importing.listing import list_buckets_with_dates, list_objects
from api.migration.importing.run import Options, run_import
from api.migration.importing.source import SourceStore
from api.protocols.s3.protocol import xml
from cluster.errors import Refused

# A fixture.
from tests.api.migration.importing.between_clusters import _environment, blocking, in_thread, read, run  # noqa: F401
from tests.api.migration.importing.buckets import put
from tests.api.migration.importing.odd_source import Stored, odd_source, refusal
from tests.api.served_cluster import served
from tests.polling import block_until
from trilith._client.http import http_status_of

ALL_USERS = "http://acs.amazonaws.com/groups/global/AllUsers"


def policy(prefix="", *more):
    allow = {"Effect": "Allow", "Principal": "*", "Action": "s3:GetObject", "Resource": f"arn:aws:s3:::box/{prefix}*"}
    return json.dumps({"Version": "2012-10-17", "Statement": [allow, *more]}).encode()


def block(flag):
    return xml.document("PublicAccessBlockConfiguration", [xml.element(flag, "true")])


def rules(*described):
    """Return a lifecycle configuration, given the prefix and the action of each rule."""
    return xml.document(
        "LifecycleConfiguration",
        [
            f"<Rule><ID>{prefix or 'all'}</ID><Status>Enabled</Status><Filter><Prefix>{prefix}</Prefix></Filter>"
            f"{action}</Rule>"
            for prefix, action in described
        ],
    )


def days(count):
    return f"<Expiration><Days>{count}</Days></Expiration>"


def noncurrent(count, kept):
    elements = f"<NoncurrentDays>{count}</NoncurrentDays><NewerNoncurrentVersions>{kept}</NewerNoncurrentVersions>"
    return f"<NoncurrentVersionExpiration>{elements}</NoncurrentVersionExpiration>"


def store(client, name, document):
    client.send_bytes("PUT", "/box", document, {name: ""}).body()


def create(*clients):
    for client in clients:
        client.call("PUT", "/box").body()


def keys(client):
    return [one.key for one in list_objects(client, "box")]


def is_public(client, key):
    try:
        client.call("GET", f"/box/{key}", presigned=True).body()
    except Refused as error:
        assert http_status_of(error) in ("403", "404")  # noqa: PT017
        return False
    return True


def imported(source, target, *options, code=0):
    done = run(source, target, "box", "--json", *options)
    assert done.exit_code == code, (done.output, done.exception)
    return json.loads(done.stdout)


@pytest.mark.parametrize("options", [(), ("--plan",), ("--follow",)])
async def test_the_cluster_is_not_its_own_source_under_another_address(cluster, target, options):
    async with served(cluster) as other_address:
        done = await in_thread(run, other_address, target, *options)
    assert (done.exit_code, "SameStore" in done.stderr) == (1, True)


@blocking
def test_private_objects_go_into_a_public_bucket_only_if_allowed(source, target, old, new):
    create(old, new)
    store(old, "policy", policy("open/"))
    store(new, "policy", policy())
    for key in ("open/page", "wages"):
        put(old, "box", key, b"1")
    assert "--allow-public" in imported(source, target, code=8)["errors"]["box/wages"]
    assert keys(new) == ["open/page"]
    [line] = imported(source, target, "--allow-public", code=8)["not_copied"]
    assert line.startswith("box: the policy: the source has a different value")
    assert is_public(new, "wages")


@pytest.mark.exhaustive
@blocking
def test_a_revoked_policy_is_removed_before_new_objects_arrive(source, target, old, new, monkeypatch):
    create(old)
    store(old, "policy", policy())
    imported(source, target)
    old.call("DELETE", "/box", query={"policy": ""}).body()
    put(old, "box", "wages", b"1")
    present, call = [], S3Client.call

    def recording(client, method, path, **options):
        if method == "DELETE" and "policy" in options["query"]:
            present.append(keys(new))
        return call(client, method, path, **options)

    monkeypatch.setattr(S3Client, "call", recording)
    imported(source, target)
    assert (present, keys(new)) == ([[]], ["wages"])


@pytest.mark.exhaustive
@blocking
def test_a_policy_is_not_copied_without_the_block_that_disables_it(source, target, old, new):
    create(old, new)
    put(old, "box", "wages", b"1")
    store(old, "policy", policy())
    store(old, "publicAccessBlock", block("RestrictPublicBuckets"))
    store(new, "publicAccessBlock", block("BlockPublicAcls"))
    assert "the source disables this public policy" in str(imported(source, target, code=8)["not_copied"])
    assert not is_public(new, "wages")


@pytest.mark.exhaustive
@blocking
def test_a_block_is_not_lifted_from_a_policy_that_the_source_lacks(source, target, old, new):
    create(old)
    put(old, "box", "wages", b"1")
    store(old, "publicAccessBlock", block("RestrictPublicBuckets"))
    imported(source, target)
    store(new, "policy", policy())
    store(old, "publicAccessBlock", block("BlockPublicAcls"))
    assert "would enable a public policy" in str(imported(source, target, code=8)["not_copied"])
    assert not is_public(new, "wages")


def source_with(objects, *, serves_anonymous, **documents):
    """A store that returns these settings, whatever access it really gives."""

    def instead(asked):
        if "Authorization" not in asked.headers and not serves_anonymous:
            return refusal(403, "AccessDenied")
        return next(((200, documents[name], {}) for name in documents if name in asked.query and not asked.key), None)

    return odd_source(objects, instead=instead)


PUBLIC_ACL = (
    f"<AccessControlPolicy><Owner><ID>me</ID></Owner><AccessControlList><Grant><Grantee><URI>{ALL_USERS}</URI>"
    "</Grantee><Permission>READ</Permission></Grant></AccessControlList></AccessControlPolicy>"
).encode()
EMPTY = Stored(b"", "d41d8cd98f00b204e9800998ecf8427e")


@pytest.mark.parametrize("serves_anonymous", [False, pytest.param(True, marks=pytest.mark.exhaustive)])
@blocking
def test_public_settings_are_copied_only_if_the_source_obeys_them(target, new, serves_anonymous):
    with source_with({"wages": EMPTY}, serves_anonymous=serves_anonymous, policy=policy(), acl=PUBLIC_ACL) as source:
        imported(source, target, code=0 if serves_anonymous else 8)
    assert (is_public(new, "wages"), ALL_USERS in read(new, "acl")) == (serves_anonymous, serves_anonymous)


@pytest.mark.exhaustive
@blocking
def test_a_policy_that_was_copied_to_an_empty_bucket_is_tested_with_its_first_object(target, new):
    with source_with(objects := {}, serves_anonymous=False, policy=policy()) as source:
        imported(source, target)
        objects["wages"] = EMPTY
        imported(source, target, code=8)
    assert keys(new) == []


@pytest.mark.exhaustive
@blocking
def test_a_public_acl_is_not_copied_without_the_policy_that_limits_it(target, new):
    denial = {"Effect": "Deny", "NotPrincipal": {"AWS": "arn:aws:iam::123456789012:user/gone"}}
    limiting = policy("", denial | {"Action": "s3:ListBucket", "Resource": "arn:aws:s3:::box"})
    with source_with({}, serves_anonymous=True, policy=limiting, acl=PUBLIC_ACL) as source:
        imported(source, target, code=8)
    assert (read(new, "policy"), ALL_USERS in read(new, "acl")) == ("", False)


@pytest.mark.exhaustive
@blocking
def test_a_bucket_that_the_source_has_created_again_deletes_and_replaces_nothing(source, target, old, new):
    def follow():
        return run_import(SourceStore("old", lambda: S3Client(source)), target, ["box"], Options(follows=True))

    create(old)
    store(old, "tagging", b"<Tagging><TagSet><Tag><Key>a</Key><Value>kept</Value></Tag></TagSet></Tagging>")
    for key in ("index", "photo"):
        put(old, "box", key, b"original")
    follow()
    dates = dict(list_buckets_with_dates(old))

    def create_again():
        for path in ("/box/index", "/box/photo", "/box"):  # as if the source had started without its drives
            old.call("DELETE", path).body()
        create(old)
        return dict(list_buckets_with_dates(old)) != dates  # a creation date has whole seconds

    block_until(create_again)
    for key in ("index", "log"):
        put(old, "box", key, b"new")
    assert "created again" in follow().settings[0]
    assert [*follow().conflicts.first] == ["box/index"]
    assert (keys(new), new.call("GET", "/box/index").body()) == (["index", "log", "photo"], b"original")
    assert "kept" in read(new, "tagging")
    old.call("DELETE", "/box/log").body()
    assert follow().deleted == 1


@pytest.mark.parametrize(
    ("new", "removed"),
    [
        ([("tmp/", days(30)), ("tmp/a", days(90)), ("old/a", noncurrent(9, 3))], []),
        ([("tmp/", days(29))], ["tmp/"]),
        ([("", days(30)), ("tmp/", days(31))], ["all"]),
        ([("tmp/", "<Expiration><Date>2020-01-01T00:00:00Z</Date></Expiration>")], ["tmp/"]),
        (
            [("tmp/", noncurrent(9, 2)), ("old/", noncurrent(9, 1)), ("old/a", noncurrent(8, 2))],
            ["tmp/", "old/", "old/a"],
        ),
    ],
)
def test_which_rules_can_delete_more(new, removed):
    assert without_additional_expiry(rules(*new), rules(("tmp/", days(30)), ("old/", noncurrent(9, 2))))[1] == removed


@pytest.mark.exhaustive
@blocking
def test_changed_lifecycle_rules_do_not_begin_to_delete_the_objects_of_clients(source, target, old, new):
    create(old)
    store(old, "lifecycle", rules(("tmp/", days(30)), ("logs/", days(30))))
    imported(source, target)
    put(new, "box", "ours", b"1")
    store(old, "lifecycle", rules(("tmp/", days(60)), ("", days(1))))
    for _ in range(2):
        [line] = imported(source, target, code=8)["not_copied"]
        assert "the rules 'all' could delete objects that were not imported" in line
        assert (read(new, "lifecycle").count("<Rule>"), days(60) in read(new, "lifecycle")) == (1, True)


@pytest.mark.exhaustive
@blocking
def test_the_plan_names_a_rule_of_this_cluster_that_can_delete_the_copies(source, target, old, new):
    create(old, new)
    store(new, "lifecycle", rules(("", days(30))))
    for options in (["--plan"], []):
        assert "the lifecycle rule 'all' of this cluster" in str(imported(source, target, *options))
