"""What an import leaves out of lifecycle rules, and names."""

import json

import pytest
import trio

from api.client.s3 import S3Client
from api.migration.importing.lifecycle import filter_supported_rules
from api.protocols.s3.protocol import xml
from metaraft.protocol.commands.classes import AddClass
from metaraft.protocol.model import Replicated

# A fixture.
from tests.api.migration.importing.between_clusters import _environment, blocking, in_thread, read, run  # noqa: F401
from tests.api.migration.importing.buckets import put
from tests.api.served_cluster import served
from tests.api.whole_cluster import running_cluster

ON = "<Status>Enabled</Status>"
TRANSITION = "<Transition><Days>1</Days><StorageClass>COLD</StorageClass></Transition>"
ALL_VERSIONS = "<Expiration><Days>9</Days><ExpiredObjectAllVersions>{}</ExpiredObjectAllVersions></Expiration>"


def document(*rules, more=""):
    return xml.document("LifecycleConfiguration", [*(xml.group("Rule", rule) for rule in rules), more])


def test_actions_that_this_cluster_lacks_are_left_out_and_named():
    copy, lines = filter_supported_rules(
        document(
            f"<ID>both</ID>{ON}<Filter><Prefix>a/</Prefix></Filter>{TRANSITION}{ALL_VERSIONS.format('true')}",
            f"<ID>cold</ID>{ON}<Filter/>{TRANSITION}",
            f"<ID>markers</ID>{ON}<Filter/><DelMarkerExpiration><Days>1</Days></DelMarkerExpiration>",
            f"<ID>odd</ID>{ON}<Filter><Color>red</Color></Filter>{ALL_VERSIONS.format('false')}",
            f"{ON}{ALL_VERSIONS.format('false')}",
            more="<ExpiryUpdatedAt>2026-01-01T00:00:00Z</ExpiryUpdatedAt>",
        )
    )
    days = "<Expiration><Days>9</Days></Expiration>"
    assert copy == document(
        f"<ID>both</ID><Filter><Prefix>a/</Prefix></Filter>{ON}{days}",
        f"<ID>imported-5</ID><Filter><Prefix></Prefix></Filter>{ON}{days}",
    )
    expected = [
        ("both", "transition"),
        ("both", "ExpiredObjectAllVersions"),
        ("cold", "transition"),
        ("markers", "DelMarkerExpiration"),
        ("odd", "its Expiration: Object contains unknown field `Color`"),
    ]
    for line, (name, why) in zip(lines, expected, strict=True):
        assert line.startswith(f"lifecycle rule {name!r}: ")
        assert why in line


def test_an_action_that_is_refused_does_not_take_the_others_with_it():
    tag = "<Filter><Tag><Key>a</Key><Value>b</Value></Tag></Filter>"
    days = "<Expiration><Days>9</Days></Expiration>"
    abort = (
        "<AbortIncompleteMultipartUpload><DaysAfterInitiation>1</DaysAfterInitiation></AbortIncompleteMultipartUpload>"
    )
    copy, [line] = filter_supported_rules(document(f"<ID>both</ID>{ON}{tag}{abort}{days}"))
    assert copy == document(f"<ID>both</ID>{tag}{ON}{days}")
    assert line.startswith("lifecycle rule 'both': its AbortIncompleteMultipartUpload: ")


def test_nothing_is_set_if_no_rule_is_left():
    assert filter_supported_rules(document(f"<Filter/>{ON}{TRANSITION}"))[0] == b""


@pytest.mark.exhaustive
async def test_transitions_are_copied_once_their_class_is_defined():
    async with (
        running_cluster(cluster_id="source") as one,
        running_cluster() as other,
        served(one) as source,
        served(other) as target,
    ):
        glacier, days = TRANSITION.replace("COLD", "GLACIER"), "<Expiration><Days>9</Days></Expiration>"

        def fill():
            with S3Client(source) as old:
                old.call("PUT", "/box").body()
                old.send_bytes("PUT", "/box", document(f"<Filter/>{ON}{days}{glacier}"), {"lifecycle": ""}).body()

        def imported():
            not_copied = json.loads(run(source, target, "--json").stdout)["not_copied"]
            with S3Client(target) as new:
                return not_copied, read(new, "lifecycle")

        await one.apps.meta.commit(AddClass("GLACIER", Replicated(2)), deadline=trio.current_time() + 60)
        await in_thread(fill)
        [line], rules = await trio.to_thread.run_sync(imported)
        assert "their transitions" in line
        assert (days in rules, glacier in rules) == (True, False)
        await other.apps.meta.commit(AddClass("GLACIER", Replicated(2)), deadline=trio.current_time() + 60)
        lines, rules = await trio.to_thread.run_sync(imported)
        assert (lines, days + glacier in rules) == ([], True)


@pytest.mark.exhaustive
@blocking
def test_objects_that_were_not_imported_keep_a_bucket_from_getting_its_first_rules(source, target, old, new):
    def imported(days):
        rules = document(f"<ID>all</ID>{ON}<Filter/><Expiration><Days>{days}</Days></Expiration>")
        old.send_bytes("PUT", "/box", rules, {"lifecycle": ""}).body()
        return json.loads(run(source, target, "--json").stdout)["not_copied"]

    for client, key in ((old, "theirs"), (new, "ours")):
        client.call("PUT", "/box").body()
        put(client, "box", key, key.encode())
    [line] = imported(1)
    assert "could delete objects that were not imported, such as 'ours'" in line
    new.call("DELETE", "/box/ours").body()
    assert imported(1) == []
    put(new, "box", "later", b"x")
    assert imported(365) == []
    assert "<Days>365</Days>" in read(new, "lifecycle")
