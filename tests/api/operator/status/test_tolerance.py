"""The words for what a cluster and its storage classes can lose."""

import pytest

from api.operator.schema import ClassFacts, ProtectionFacts
from api.operator.status.tolerance import describe_tolerance
from tests.api.operator.status.watched import watched

INTACT = "without losing data or stopping"


@pytest.mark.parametrize(
    ("survives", "drives", "state", "words"),
    [
        ("", 0, "", "no drive: the risk"),
        ("", 1, "", "not every drive: the risk; objects survive losing 1 drive, but writes may stop"),
        ("", 1, "impaired", "not every drive: the risk"),
        ("drive", 1, "", f"any one drive: {INTACT}"),
        ("drive", 2, "", f"any one drive: {INTACT}; objects survive losing 2 drives, but writes may stop"),
        ("host drive", 1, "", f"any one host: {INTACT}"),
        ("host", 0, "", "any one host: but not the drive that several hosts share"),
        ("drive", 0, "single", "any one drive: except for 1 bucket with one copy"),
        ("host drive", 2, "impaired", "less than usual: any one host, once everything is up and repaired"),
        ("drive", 1, "shortage", "less than usual: too few disks"),
    ],
)
def test_a_class_claims_no_more_than_the_layout_and_the_state_allow(survives, drives, state, words):
    protection = ProtectionFacts("host" in survives, "drive" in survives, 0, [], "the risk")
    shortage = "too few disks" if state == "shortage" else None
    one = ClassFacts("STANDARD", "", False, [], False, 0, 0, 0, 0, 2, False, False, shortage, 3, None, False, drives)
    found = describe_tolerance(
        protection, one, single_copy_buckets=int(state == "single"), is_impaired=state == "impaired"
    )
    assert f"{found.losses}: {found.detail}" == words


async def test_three_disks_on_one_drive_survive_no_drive_in_every_statement():
    async with watched(3) as w:
        facts = await w.facts()
        [standard] = facts["classes"]
        expected = {"losses": "no drive", "detail": "all 3 disks are on one drive: no protection against its loss"}
        assert facts["tolerance"] == standard["tolerance"] == expected
        assert (standard["survives_drives"], facts["protection"]["summary"]) == (0, [expected["detail"]])
