"""Where the files of each class really lie, while objects, classes and disks change."""

import pytest

from cluster.errors import Refused
from cluster.limits import KIB, MIB
from metaraft.protocol.commands.buckets import SetScheme
from metaraft.protocol.commands.classes import RemoveClass, SetClassDisks
from metaraft.protocol.commands.disks import RemoveDisk
from metaraft.protocol.model import ErasureCoded
from tests.api.core.classes.site import COLD, FAST, IA, ids, running_site
from tests.seeded import random_bytes

LARGE, SMALL = random_bytes(MIB), random_bytes(100 * KIB)
OBJECTS = "/buckets/default/objects"


@pytest.mark.exhaustive
async def test_files_lie_in_their_class_also_after_the_loss_of_a_disk():
    async with running_site() as site:
        cluster = site.cluster
        await site.add_class()
        await cluster.put(f"{OBJECTS}/hot", LARGE)
        await cluster.put(f"{OBJECTS}/cold", LARGE, **IA)
        await cluster.put(f"{OBJECTS}/small", SMALL, **IA)
        await site.settled("hot", FAST)
        await site.settled("small", COLD, 2)
        lost = (await site.settled("cold", COLD))[0]

        await cluster.stop(f"chunk-{lost}")
        assert (await cluster.get(f"{OBJECTS}/cold")).body == LARGE
        await site.commit(RemoveDisk(*ids({lost})))
        await cluster.start("steward-1")
        await site.settled("cold", COLD - {lost})
        await site.settled("small", COLD - {lost}, 2)
        await site.settled("hot", FAST)
        assert (await cluster.get(f"{OBJECTS}/cold")).body == LARGE

        status = await site.status()
        assert status["codings"] == []  # those are of buckets
        standard, cold = status["classes"]
        assert (standard["objects"], standard["content_bytes"], standard["survives_disks"]) == (1, MIB, 2)
        assert (cold["scheme"], cold["objects"], cold["content_bytes"]) == ("2+1", 2, MIB + 100 * KIB)
        assert cold["disks"] == [f"chunk-{number}" for number in sorted(COLD - {lost})]
        assert (cold["survives_disks"], cold["survives_zone"], cold["shortage"]) == (1, True, None)

        await site.commit(RemoveDisk(*ids({min(COLD - {lost})})))
        status = await site.status()
        assert status["state"] == "degraded"
        assert any(reason.startswith("too few disks for the class STANDARD_IA") for reason in status["reasons"])


@pytest.mark.exhaustive
async def test_data_follows_its_class_and_the_disks_of_its_class():
    async with running_site() as site:
        cluster, keys = site.cluster, [f"k{number}" for number in range(4)]
        contents = {key: key.encode() + SMALL for key in keys} | {"large": LARGE}
        for key, content in contents.items():
            await cluster.put(f"{OBJECTS}/{key}", content)
        assert {disk for key in contents for disk in await site.disks_of(key)} & COLD
        await site.add_class()
        await cluster.start("steward-1")
        for key in contents:
            await site.settled(key, FAST)

        for key in ("large", "k0"):
            await cluster.put(f"{OBJECTS}/{key}", x_copy_source=f"default/{key}", **IA)
        await site.settled("k0", COLD, 2)
        left = (await site.settled("large", COLD))[0]
        await site.commit(SetClassDisks("STANDARD_IA", ids(COLD - {left})))
        await site.settled("large", COLD - {left})
        with pytest.raises(Refused, match="versions: 2"):
            await site.commit(RemoveClass("STANDARD_IA"))

        for key in ("large", "k0"):
            await cluster.put(f"{OBJECTS}/{key}", x_copy_source=f"default/{key}")
            await site.settled(key, FAST | {left})
        await site.commit(RemoveClass("STANDARD_IA"))
        for key, content in contents.items():
            assert (await cluster.get(f"{OBJECTS}/{key}")).body == content


async def test_copies_with_equal_fragments_lie_in_two_classes_and_are_independent():
    async with running_site() as site:
        cluster = site.cluster
        await site.add_class()
        await site.commit(SetScheme("default", ErasureCoded(2, 1)))
        await cluster.put(f"{OBJECTS}/cold", LARGE, **IA)
        await cluster.put(f"{OBJECTS}/hot", x_copy_source="default/cold")
        await cluster.start("steward-1")
        await site.settled("hot", FAST)
        await site.settled("cold", COLD)
        for number in COLD:
            await cluster.stop(f"chunk-{number}")
        assert (await cluster.get(f"{OBJECTS}/hot")).body == LARGE


async def test_a_class_whose_disks_are_down_takes_no_writes_and_standard_does():
    async with running_site() as site:
        await site.add_class()
        for number in sorted(COLD)[1:]:
            await site.cluster.stop(f"chunk-{number}")
        refused = await site.cluster.call("PUT", f"{OBJECTS}/cold", SMALL, IA)
        assert (refused.status, refused.json["code"]) == (503, "TooFewDisks")
        await site.cluster.put(f"{OBJECTS}/hot", SMALL)
        assert any("STANDARD_IA does not accept writes" in reason for reason in (await site.status())["reasons"])
