"""`trilith stat --chunks` and its route: who may use them, and what they show for each kind of object."""

import json
from pathlib import Path

from api.core.data import inspection
from cluster.limits import KIB, MIB
from tests.api.cli.served import commands
from tests.api.operator.administrators import root_of, statement
from tests.api.whole_cluster import refused, running_cluster
from tests.polling import until
from tests.replicas import overwrite
from tests.seeded import random_bytes


async def test_the_table_names_the_byte_to_damage_and_the_exit_code_follows_the_states():
    async with commands() as (trilith, cluster):
        await cluster.put("/objects/a", random_bytes(300 * KIB))
        await cluster.wait_for_copies("a", 3)
        header, *rows, summary = (await trilith("stat", "--chunks", "default/a")).stdout.splitlines()
        assert header.split() == ["CHUNK", "SIZE", "DISK", "HOST", "STATE", "OFFSET", "FILE"]
        assert [row.split()[3:6] for row in rows] == [[f"chunk-{n}", "localhost", "intact"] for n in (1, 2, 3)]
        assert summary == "300.0 KiB in 1 chunk, 3 replicas: 3 intact"

        await cluster.stop("chunk-3")
        done = await trilith("stat", "--chunks", "default/a", code=5)
        assert done.stdout.splitlines()[3].split()[3:] == ["chunk-3", "localhost", "unverified", "-", "-"]
        assert done.stderr.startswith("not verified on chunk-3: ")

        *_, offset, file = rows[0].split()
        overwrite(Path(file), int(offset), b"damage")
        done = await trilith("stat", "--chunks", "default/a", code=8)
        assert done.stdout.endswith("3 replicas: 1 corrupt, 1 intact, 1 unverified\n")


async def test_a_chunk_without_an_intact_replica_is_reported_as_lost():
    async with commands() as (trilith, cluster):
        await cluster.put("/objects/a", random_bytes(300 * KIB))
        await cluster.wait_for_copies("a", 3)
        for *_, offset, file in map(
            str.split, (await trilith("stat", "--chunks", "default/a")).stdout.splitlines()[1:4]
        ):
            overwrite(Path(file), int(offset), b"damage")
        done = await trilith("stat", "--chunks", "default/a", code=7)
        assert done.stderr.startswith("no intact copy is left of 1 chunk")


async def test_each_version_shows_how_it_is_stored(tmp_path, monkeypatch):
    monkeypatch.setattr(inspection, "PAGE_BYTES_MAX", 1)
    file, key = tmp_path / "file.txt", tmp_path / "key"
    key.write_bytes(random_bytes(32))
    async with commands() as (trilith, cluster):

        async def put(data, *options):
            file.write_bytes(data)
            done = await trilith("put", str(file), "default/a", "--json", *options)
            return json.loads(done.stdout)["stored"][0]["version_id"]

        async def show(version, *options):
            """Wait until the last replica has arrived, and return the output."""
            command = "stat", "--chunks", "default/a", "--version-id", version, *options
            return (await until(lambda: trilith(*command, code=None), lambda done: done.exit_code != 8)).stdout

        await trilith("bucket", "set", "default", "--versioning")
        empty, inline = await put(b""), await put(b"small")
        encrypted = await put(random_bytes(5000), "--customer-key", str(key))
        await trilith("rm", "default/a")  # a put does not replace an SSE-C object by a plain one
        await cluster.done("PUT", "/buckets/default/compression", {"compress": True})
        compressed = await put(b"text" * 100_000)
        await cluster.done("PUT", "/buckets/default/compression", {"compress": False})
        await cluster.done("PUT", "/buckets/default/copies", {"coded": "2+1"})
        coded = await put(bytes(10 * MIB))
        await trilith("rm", "default/a")

        await trilith("stat", "--chunks", "default/a", code=3)
        assert await show(empty) == "no chunks: the object is empty\n"
        assert await show(inline) == "no chunks: the object is stored inline in the metadata\n"
        assert (await show(encrypted)).endswith("4.9 KiB in 1 chunk (encrypted), 3 replicas: 3 intact\n")
        [chunk] = json.loads(await show(compressed, "--json"))["chunks"]
        assert (chunk["compressed"], chunk["length"], chunk["size"] < 10_000) == (True, 400_000, True)
        _, *rows, summary = (await show(coded)).splitlines()
        assert [row.split()[1] for row in rows] == ["data-1", "data-2", "parity-1"] * 2
        assert summary == "10.0 MiB in 2 chunks (erasure-coded 2+1), 6 fragments: 6 intact"


async def test_only_an_administrator_who_may_read_the_object_sees_its_chunks():
    path, checks = "/buckets/default/chunks?key=a", statement("Allow", "trilith:RunChecks")
    table = [
        (["ClusterAdministrator"], 200),
        ([checks, statement("Allow", "s3:GetObject")], 200),
        ([checks], 403),
        (["AdministratorAccess", "ClusterReadOnly"], 403),
    ]
    async with running_cluster(chunkds=1) as cluster:
        await cluster.put("/objects/a", b"small")
        root = await root_of(cluster)
        for number, (policies, status) in enumerate(table):
            user = await root.add_user(f"u{number}", *policies)
            assert (await user.call("GET", f"/rest{path}")).status == status, policies
        assert (await user.call("GET", f"/rest{path}&unknown=1")).status == 403  # before the request is validated
        document = (await cluster.call("GET", "/openapi.json")).body
        assert b"Needs `s3:GetObject`. Also needs `trilith:RunChecks`." in document
        public = {"Effect": "Allow", "Principal": "*", "Action": "s3:GetObject", "Resource": "arn:aws:s3:::default/*"}
        await cluster.done("PUT", "/buckets/default/policy", {"Statement": public})
        assert (await cluster.call("GET", "/objects/a", key=None)).status == 200
        refused(await cluster.call("GET", path, key=None), 401, "Unauthorized")
