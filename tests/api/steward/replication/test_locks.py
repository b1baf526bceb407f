"""The lock of a replica follows its version, and its retention is never weakened."""

import json
from pathlib import Path

import pytest

from api.protocols.s3.formats.locks import BYPASS, write_retention
from metaraft.protocol.locks import Retention
from tests.api.protocols.s3.permissions.users import user
from tests.api.steward.replication.sites import LOCK, site
from tests.polling import until

RIGHT = "s3:BypassGovernanceRetention"
G1, G2, C1, C2 = (Retention(mode, ms) for mode in ("GOVERNANCE", "COMPLIANCE") for ms in (4 * 10**12, 5 * 10**12))


@pytest.mark.slow
async def test_a_change_to_compliance_arrives_with_the_permissions_in_the_manual_and_alone_needs_the_bypass():
    page = (Path(__file__).parents[4] / "docs/protect/second-site.md").read_text()
    [permissions] = json.loads(page.split("```json")[1].split("```")[0].replace("photos", "data"))["Statement"]
    async with site() as far, site() as near:
        sender = await user(far.cluster, "sender", permissions)
        await near.add_target(far, key=(sender.access, sender.secret))
        for each in (near, far):
            await each.ok("PUT", "/data?object-lock", LOCK)
        for key in ("allowed", "denied"):
            await near.put(key)
        await near.replicate()
        await near.caught_up()
        denial = {"Effect": "Deny", "Principal": "*", "Action": RIGHT, "Resource": "arn:aws:s3:::data/denied"}
        await far.ok("PUT", "/data?policy", json.dumps({"Version": "2012-10-17", "Statement": [denial]}).encode())

        async def arrives(key, retention):
            await near.ok("PUT", f"/data/{key}?retention", write_retention(retention), {BYPASS: "true"})
            await until(near.link, lambda found: found["failed"] or not found["waiting"])
            return (await far.ok("GET", f"/data/{key}?retention")).body == write_retention(retention)

        assert [await arrives("allowed", each) for each in (G1, C1, C2)] == [True, True, True]
        assert [await arrives("denied", each) for each in (G1, G2, C2)] == [True, True, False]
        assert await near.status("denied") == "FAILED"
        assert RIGHT in json.dumps((await near.cluster.get("/buckets/data/replication/failures")).json)

        await near.put("denied", b"later")
        await far.ok("DELETE", "/data?policy")
        await near.caught_up()
        assert await far.history() == await near.history()
