"""Storage classes are added, given disks and removed on the operator port."""

import msgspec

from tests.api.whole_cluster import refused, running_cluster


async def test_a_class_is_added_given_disks_and_removed() -> None:
    async with running_cluster(chunkds=6) as cluster:

        async def call(method: str, path: str, body=None):
            raw = None if body is None else msgspec.json.encode(body)
            return await cluster.call(method, path, raw, app=cluster.apps.operator)

        async def classes() -> dict:
            return {one["name"]: one for one in (await call("GET", "/status")).json["classes"]}

        disks = [one["disk_id"] for one in (await call("GET", "/status")).json["chunkds"]]
        new = {"name": "GLACIER", "coded": "2+1", "archive": True}
        for wrong in ({"coded": "auto"}, {"copies": 2}, {"disks": ["chunk-1"]}, {"name": "COLD"}, {"coded": "9+9"}):
            assert (await call("POST", "/classes", new | wrong)).status == 400
        assert (await call("POST", "/classes", new)).status == 201
        refused(await call("POST", "/classes", new), 409, "ClassExists")
        added = (await classes())["GLACIER"]
        assert (added["scheme"], added["archive"], added["shares_disks"]) == ("2+1", True, True)

        refused(await call("PUT", "/classes/GLACIER", {"disks": disks[:1]}), 400, "LayoutTooSmall")
        assert (await call("PUT", "/classes/GLACIER", {"disks": disks[3:]})).status == 204
        assert (await classes())["GLACIER"]["disks"] == ["chunk-4", "chunk-5", "chunk-6"]

        await cluster.put("/objects/old", b"x", x_amz_storage_class="GLACIER")
        refused(await call("DELETE", "/classes/GLACIER"), 409, "ClassInUse")
        await cluster.call("DELETE", "/objects/old")
        assert (await call("DELETE", "/classes/GLACIER")).status == 204
        refused(await call("DELETE", "/classes/GLACIER"), 404, "NoSuchClass")
        assert [*await classes()] == ["STANDARD"]
