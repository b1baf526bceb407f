"""Replication rules through S3 and the command, who may set them, and who may write a replica."""

import json
import re
from pathlib import Path

import pytest

from api.protocols.s3.formats.replication import ROOT, parse_configuration, write_configuration
from api.protocols.s3.protocol import xml
from cluster.errors import Refused
from tests.api.cli.served import NO_KEYS, Trilith
from tests.api.protocols.s3.signed_client import Client, code
from tests.api.served_cluster import served
from tests.api.steward.replication.sites import ENABLED, document, rule, site, two_sites
from tests.api.users import ANN_SECRET, add_ann_and_bob

TAG = "<Tag><Key>a</Key><Value></Value></Tag>"
OLD = (
    "<Rule><ID>{0}</ID><Prefix>{0}</Prefix><Status>Enabled</Status>"
    "<Destination><Bucket>arn:aws:s3:::far</Bucket></Destination></Rule>"
)
WHOLE = (
    f"<Rule><ID> ü </ID><Priority>0</Priority><Filter><And><Prefix></Prefix>{TAG}</And></Filter>"
    "<Status>Disabled</Status><SourceSelectionCriteria><SseKmsEncryptedObjects><Status>Enabled</Status>"
    "</SseKmsEncryptedObjects></SourceSelectionCriteria><Destination><Bucket>arn:aws:s3:::far</Bucket>"
    "<Account>1</Account><StorageClass>GLACIER</StorageClass><EncryptionConfiguration><ReplicaKmsKeyID>k"
    "</ReplicaKmsKeyID></EncryptionConfiguration><Metrics><Status>Enabled</Status></Metrics></Destination>"
    "<DeleteMarkerReplication><Status>Disabled</Status></DeleteMarkerReplication></Rule>"
)
REPLICA = {"x-trilith-replica": f"{'a' * 32}.7.1000"}


def parsed(*rules):
    return parse_configuration(xml.parse(document(*rules), ROOT))


@pytest.mark.parametrize(
    "rules", [WHOLE, OLD.format("a/") + OLD.format("b/"), rule().replace("<Rule>", "<Rule><ID>x</ID>")]
)
def test_rules_are_read_back_as_they_were_written(rules):
    assert write_configuration(parsed(rules)).decode().endswith(f"<Role></Role>{rules}</{ROOT}>")


def test_the_empty_elements_of_mc_mean_nothing():
    unset = "<Status></Status>"
    more = f"<DeleteReplication>{unset}</DeleteReplication><SourceSelectionCriteria><ReplicaModifications>{unset}"
    sent = rule(scope="<Prefix>a</Prefix><And></And><Tag></Tag>")
    sent = sent.replace("</Rule>", f"{more}</ReplicaModifications></SourceSelectionCriteria></Rule>")
    assert parsed(sent) == parsed(rule(scope="<Prefix>a</Prefix>"))


@pytest.mark.parametrize(
    ("rules", "error", "words"),
    [
        ("", "MalformedXML", "1 to 1000 rules"),
        (rule() + rule("other"), "InvalidRequest", "duplicate priority"),
        (rule() + OLD.format("a"), "MalformedXML", "all rules"),
        (OLD.format("a") * 2, "InvalidArgument", "unique"),
        (OLD.format("a") + OLD.format("ab"), "InvalidRequest", "overlapping"),
        (rule(scope=TAG), "InvalidRequest", "Tag filter"),
        (rule(scope=f"<Prefix>a</Prefix>{TAG}"), "MalformedXML", "conditions with And"),
        (rule(scope=f"<And>{TAG * 2}</And>"), "InvalidRequest", "Duplicate Tag"),
        (rule(markers="On"), "MalformedXML", "'On'"),
        (rule(priority=-1), "InvalidRequest", "Priority"),
        (re.sub("<DeleteM.*</DeleteMarkerReplication>", "", rule()), "InvalidRequest", "DeleteMarkerReplication"),
        (rule().replace("arn:aws:s3:::", "http://"), "InvalidArgument", "ARN"),
        (WHOLE.replace("Metrics", "ReplicationTime"), "NotImplemented", "ReplicationTime"),
        (WHOLE.replace("SseKmsEncryptedObjects", "ReplicaModifications"), "NotImplemented", "ReplicaModifications"),
        (WHOLE.replace("GLACIER", "a\nb"), "InvalidArgument", "StorageClass"),
    ],
)
def test_wrong_rules_get_the_errors_of_s3(rules, error, words):
    with pytest.raises(Refused, match=words) as raised:
        parsed(rules)
    assert raised.value.code == error


@pytest.mark.slow
async def test_an_account_names_only_targets_that_are_open_to_it_and_needs_versioning():
    async with site() as near:
        await add_ann_and_bob(near.cluster)
        ann = Client(near.cluster, "ANNKEY", ANN_SECRET)
        await near.add_target(near, "closed")
        await near.add_target(near, "open", accounts=("*",))
        await ann("PUT", "/anns")
        assert b"Versioning must be" in (await ann("PUT", "/anns?replication", document(rule("open")))).body
        await ann("PUT", "/anns?versioning", ENABLED)
        for name in ("closed", "missing"):
            refused = await ann("PUT", "/anns?replication", document(rule(name)))
            assert (code(refused), b"that this bucket may use" in refused.body) == ("InvalidRequest", True)
        assert code(await ann("GET", "/anns?replication")) == "ReplicationConfigurationNotFoundError"
        await near.ok("PUT", "/anns?replication", document(rule("closed")))
        assert not code(await ann("PUT", "/anns?replication", document(rule("closed"), rule("open", priority=2))))
        assert (
            code(await ann("PUT", "/anns?versioning", ENABLED.replace(b"Enabled", b"Suspended")))
            == "InvalidBucketState"
        )
        assert code(await ann("GET", "/data?replication")) == "AccessDenied"


@pytest.mark.exhaustive
async def test_the_permissions_in_the_manual_suffice_and_a_replica_needs_its_own():
    page = (Path(__file__).parents[4] / "docs/protect/second-site.md").read_text()
    policy = json.loads(page.split("```json")[1].split("```")[0].replace("photos", "data"))
    policy["Statement"][0]["Principal"] = "*"
    async with two_sites(key=("ANNKEY", ANN_SECRET)) as (near, far):
        await add_ann_and_bob(far.cluster)
        await far.ok("DELETE", "/data?publicAccessBlock")
        ann = Client(far.cluster, "ANNKEY", ANN_SECRET)
        await far.ok("PUT", "/data?policy", json.dumps(policy).encode())
        await near.put("k", b"1", x_amz_tagging="a=b")
        await near.upload("parts", {1: b"x"})
        await near.replicate()
        await near.caught_up()
        await near.ok("DELETE", "/data/k?tagging")
        await near.ok("DELETE", "/data/k")
        await near.caught_up()
        assert await far.history() == await near.history()

        actions = policy["Statement"][0]["Action"]
        actions[:] = [action for action in actions if "Replicate" not in action]
        await far.ok("PUT", "/data?policy", json.dumps(policy).encode())
        for method, target in (("PUT", "/data/new"), ("DELETE", "/data/new"), ("POST", "/data/new?uploads")):
            assert code(await ann(method, target, b"", REPLICA)) == "AccessDenied"
            assert code(await ann(method, target)) == ""
        assert code(await far.s3("PUT", "/data/new", b"", {"x-trilith-replica": "1"})) == "InvalidArgument"
        assert code(await far.s3("PUT", "/data/new", b"", REPLICA)) == "ReplicaSuperseded"


@pytest.mark.exhaustive
async def test_one_command_replicates_shows_and_removes():
    async with two_sites() as (near, far):
        keys = {"AWS_ACCESS_KEY_ID": near.access.access_key, "AWS_SECRET_ACCESS_KEY": near.access.secret_key}
        trilith = Trilith(NO_KEYS | keys | {"AWS_ENDPOINT_URL": near.access.endpoint})
        for key in ("a/1", "b/1"):
            await near.cluster.put(f"/objects/{key}", b"12345")
        assert "no S3 target 'typo'" in (await trilith("replication", "add", "default", "typo", code=3)).output
        assert (await trilith("replication", "list", "default")).output == "default is not replicated\n"
        assert "enabled versioning" in (await trilith("replication", "add", "default", "far", "--prefix", "a/")).output
        status = (await near.cluster.call("GET", "/status", app=near.cluster.apps.operator)).json
        assert "replication of default to far: searching for existing versions" in status["notes"]
        await near.cluster.start("steward-1")
        assert (await trilith("replication", "list", "default", "--wait")).stdout.splitlines() == [
            "default -> far: up to date; 1 version sent (5 B)",
            "  rule far/a/: keys under a/, existing and new versions, with delete markers",
        ]
        assert [*await far.history()] == ["a/1"]
        await far.cluster.put("/buckets/data/quota", b'{"bytes_max": 6}')
        await near.cluster.put("/objects/a/2", b"12345")
        failed = (await trilith("replication", "list", "default", "--wait", code=1)).output
        assert re.search(r"1 version \(5 B\) and \d+ s behind, 1 failed.*a/2 \(\w+\): QuotaExceeded", failed, re.DOTALL)
        async with served(near.cluster, operator=True) as operator:
            targets = (await trilith("target", "list", "--endpoint", operator.endpoint)).stdout
        assert "\n  default: 1 version (5 B) and " in targets
        assert (await trilith("replication", "remove", "default", "far")).output == "default is not replicated\n"
        await trilith("replication", "add", "default", "far")
        assert (await trilith("replication", "rm", "default")).output == "default is not replicated\n"


@pytest.mark.exhaustive
async def test_only_rules_of_the_root_key_send_objects_with_sse_kms():
    async with two_sites(accounts=("*",)) as (near, far):
        await add_ann_and_bob(near.cluster)
        ann = Client(near.cluster, "ANNKEY", ANN_SECRET)
        keys = {"AWS_ACCESS_KEY_ID": "ANNKEY", "AWS_SECRET_ACCESS_KEY": ANN_SECRET}
        trilith = Trilith(NO_KEYS | keys | {"AWS_ENDPOINT_URL": near.access.endpoint})
        await ann("PUT", "/anns")
        await ann("PUT", "/anns?versioning", ENABLED)
        await near.ok("PUT", "/anns/plain", b"1")
        await near.ok("PUT", "/anns/secret", b"2", {"x-amz-server-side-encryption": "aws:kms"})
        refused = await ann("PUT", "/anns?replication", document(WHOLE))
        assert (code(refused), b"with the root key" in refused.body) == ("AccessDenied", True)

        silent = rule().replace("<Rule>", "<Rule><ID>x</ID>")
        assert not code(await ann("PUT", "/anns?replication", document(silent)))
        assert silent.encode() in (await ann("GET", "/anns?replication")).body
        await near.cluster.start("steward-1")
        assert "without SSE-KMS objects" in (await trilith("replication", "list", "anns", "--wait", code=1)).stdout
        assert [*await far.history()] == ["plain"]

        await near.ok("PUT", "/anns?replication", document(silent))
        assert not code(await ann("PUT", "/anns?replication", document(silent)))  # changes nothing
        assert "SSE-KMS" not in (await trilith("replication", "list", "anns", "--wait")).stdout
        assert [*await far.history()] == ["plain", "secret"]

        assert not code(await ann("PUT", "/anns?replication", document(silent.replace(">x<", ">renamed<"))))
        await near.ok("PUT", "/anns/still", b"3", {"x-amz-server-side-encryption": "aws:kms"})
        assert "SSE-KMS" not in (await trilith("replication", "list", "anns", "--wait")).stdout
        assert await far.body("still") == b"3"
        assert (
            "without SSE-KMS objects" in (await trilith("replication", "add", "anns", "far", "--prefix", "a/")).stdout
        )
        await near.ok("PUT", "/anns/withheld", b"4", {"x-amz-server-side-encryption": "aws:kms"})
        verified = await trilith("replication", "verify", "anns", "--repair", code=1)
        assert "1 version left out" in verified.stdout
        assert await far.body("withheld") is None
