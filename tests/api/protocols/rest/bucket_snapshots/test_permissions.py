"""Who may take, read and destroy the snapshots and history of a bucket. A key that may write and delete cannot get rid
of a snapshot."""

import json

import pytest

from tests.api.core.kms import keyed_cluster
from tests.api.operator.administrators import BUILT_IN, policy, root_of, statement
from tests.api.protocols.rest.bucket_snapshots.snapshot_calls import B, now, send, take
from tests.api.protocols.s3.signed_client import code
from tests.api.whole_cluster import refused, running_cluster

READS = [("GET", "/snapshots", None), ("GET", "/alias?at=kept", None), ("GET", "/diff?from=kept", None)]
TAKES = [("POST", "/snapshots", {"label": "mine"})]
DESTROYS = [
    ("DELETE", "/snapshots/mine", None),
    ("PUT", "/history", {"window_s": 1}),
    ("DELETE", "/history", None),
    ("PUT", "/schedules", {"schedules": []}),
    ("POST", "/erase?key=gone", None),
]
ALL = READS + TAKES + DESTROYS


async def allowed(cluster, key):
    """The requests that are not refused for lack of a right."""
    found = [each for each in ALL if (await send(cluster, *each, key=key)).status not in (401, 403)]
    await send(cluster, "DELETE", "/snapshots/mine")
    return found


@pytest.mark.exhaustive
async def test_each_route_needs_its_action():
    on_other = {"Resource": "arn:aws:s3:::other"}
    table = [
        (["AmazonS3FullAccess", "PowerUserAccess", "ReadOnlyAccess"], []),
        ([statement("Allow", "trilith:*", **on_other), "AmazonS3FullAccess"], []),
        ([statement("Allow", "trilith:ReadSnapshots")], READS[:2]),
        ([statement("Allow", "trilith:ReadSnapshots", "s3:ListBucket")], READS),
        ([statement("Allow", "trilith:CreateSnapshots")], TAKES),
        ([statement("Allow", "trilith:ManageSnapshots")], DESTROYS),
        (["ClusterAdministrator"], ALL),
        (["ClusterAdministrator", statement("Deny", "trilith:ManageSnapshots")], READS + TAKES),
    ]
    async with running_cluster(chunkds=1) as cluster:
        await cluster.put(B)
        await take(cluster, "kept")
        root = await root_of(cluster)
        for number, (policies, expected) in enumerate(table):
            assert await allowed(cluster, (await root.add_user(f"u{number}", *policies)).key) == expected, policies
        for number, (permissions, expected) in enumerate(
            [("all", []), ("list past", READS), ("write snapshot", TAKES)]
        ):
            body = {"name": f"r{number}", "buckets": ["photos"], "rights": permissions.split()}
            made = (await root.operate("POST", "/users", body)).json
            key = {"authorization": f"Bearer {made['access_key']}:{made['secret_key']}"}
            assert await allowed(cluster, key) == expected, permissions
        part = {"name": "part", "buckets": ["photos/a/"], "rights": ["write", "snapshot"]}
        refused(await root.operate("POST", "/users", part), 400, "InvalidArgument")
        await send(cluster, "PUT", "/access", {"access": "public-read"})
        assert await allowed(cluster, None) == []


async def test_differences_stay_within_the_prefix_that_a_key_may_list():
    async with running_cluster(chunkds=1) as cluster:
        await cluster.put(B)
        await take(cluster, "kept")
        body = {"name": "ann", "buckets": ["photos/ann/"], "rights": ["list", "past"]}
        made = (await (await root_of(cluster)).operate("POST", "/users", body)).json
        key = {"authorization": f"Bearer {made['access_key']}:{made['secret_key']}"}
        statuses = [
            (await send(cluster, "GET", f"/diff?from=kept&prefix={one}", key=key)).status for one in ("ann/", "")
        ]
        assert statuses == [200, 403]


async def test_a_key_with_all_of_s3_cannot_destroy_the_past_in_another_way():
    async with running_cluster() as cluster:
        await cluster.put(B)
        await send(cluster, "PUT", "/history", {"window_s": 3600})
        await send(cluster, "PUT", "/schedules", {"schedules": [{"every_s": 3600, "keep": 2}]})
        await cluster.put(f"{B}/objects/a", b"precious")
        aliases = [
            (await take(cluster, "kept"))["alias"],
            (await cluster.get(f"{B}/alias?at={await now(cluster)}")).json["alias"],
        ]
        before = (await cluster.get(f"{B}/snapshots")).json
        more = statement("Allow", "iam:*", "trilith:CreateSnapshots", "trilith:ReadSnapshots")
        writer = await (await root_of(cluster)).add_user("writer", "AmazonS3FullAccess", more)

        async def tries(*request):
            return await send(cluster, *request, key=writer.key)

        for action, status in (("*", 204), ("s3:*", 204), ("trilith:ManageSnapshots", 400)):
            grant = statement("Allow", action, Principal="*", Resource=["arn:aws:s3:::photos", "arn:aws:s3:::photos/*"])
            assert (await tries("PUT", "/policy", json.loads(policy(grant)))).status == status
            assert [(await tries(*each)).status for each in DESTROYS] == [403] * len(DESTROYS)
        for action in ("*", "trilith:ManageSnapshots"):
            document = policy(statement("Allow", action))
            assert (
                await writer.iam("PutUserPolicy", UserName="writer", PolicyName="p", PolicyDocument=document)
            ).status == 403
        assert (
            await writer.iam("AttachUserPolicy", UserName="writer", PolicyArn=f"{BUILT_IN}AdministratorAccess")
        ).status == 403

        refused(await tries("POST", "/snapshots", {"label": "kept"}), 409, "SnapshotExists")
        assert (await tries("PUT", "/versioning", {"versioning": "enabled"})).status == 200
        assert (await tries("DELETE", "/objects/a?version=null")).status == 204
        refused(await tries("DELETE", ""), 409, "BucketNotEmpty")
        for alias in aliases:
            for method, path in (
                ("DELETE", ""),
                ("DELETE", "/objects/a"),
                ("PUT", "/objects/a"),
                ("DELETE", "/history"),
            ):
                refused(await cluster.call(method, f"/buckets/{alias}{path}", key=writer.key), 403, "AccessDenied")
            assert (await cluster.get(f"/buckets/{alias}/objects/a")).body == b"precious"
        after = (await cluster.get(f"{B}/snapshots")).json
        assert (after["history"], after["schedules"]) == (before["history"], before["schedules"])

        await send(cluster, "DELETE", "/snapshots/kept")
        refused(await tries("DELETE", ""), 409, "BucketNotEmpty")  # the history alone protects it too


@pytest.mark.parametrize(
    "keeping", [("POST", "/snapshots", {"label": "kept"}), ("PUT", "/history", {"window_s": 3600})]
)
async def test_a_key_with_all_of_s3_cannot_change_how_the_past_is_stored(keeping, monkeypatch):
    monkeypatch.setattr("api.core.operations.buckets.CACHE_S", 0)
    async with running_cluster() as cluster:
        keyed = keyed_cluster.Keyed(cluster)
        await cluster.put(B)
        writer = await keyed.user("writer", buckets=["photos"], rights=["all"])
        key = {"authorization": f"Bearer {writer.access}:{writer.secret}"}
        await keyed.add("mine", users=["writer"])
        assert await keyed_cluster.put(writer, "a", {keyed_cluster.SSE: "AES256"}, "photos") == ""

        async def statuses(*requests):
            return [(await send(cluster, *each, key=key)).status for each in requests]

        async def new_key():
            document = b"<ObjectEncryption><SSE-KMS><KMSKeyArn>mine</KMSKeyArn></SSE-KMS></ObjectEncryption>"
            return code(await writer("PUT", "/photos/a?encryption", document))

        two, one, coded = (("PUT", "/copies", body) for body in ({"copies": 2}, {"copies": 1}, {"coded": "2+1"}))
        default, mine = (
            ("PUT", "/encryption", body) for body in ({"mode": "SSE-S3"}, {"mode": "SSE-KMS", "key": "mine"})
        )
        existing = ("PUT", "/encryption/existing")
        assert (await statuses(two), await new_key()) == ([200], "")

        await send(cluster, *keeping)
        error = refused(await send(cluster, *one, key=key), 403, "AccessDenied")
        assert error["message"].endswith("so it needs the permission trilith:ManageSnapshots")
        assert await statuses(two, coded, mine, existing, default) == [200, 403, 200, 403, 200]
        assert await new_key() == "AccessDenied"
        assert (await send(cluster, *existing)).status == 202
        assert await statuses(mine, default) == [403, 200]

        await keyed.set_policy("writer", statement("Allow", "trilith:ManageSnapshots"))
        assert (await statuses(one, mine), await new_key()) == ([200, 200], "")
