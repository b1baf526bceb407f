"""`DeleteObjects` has the effect of single deletes in order."""

from random import Random

import pytest

from metaraft.protocol.commands.buckets import SetVersioning
from metaraft.protocol.commands.objects import DELETIONS_MAX, Condition, DeleteObject, DeleteObjects, Deletion
from metaraft.protocol.model import VersionSelector
from metaraft.protocol.queries.objects import ListVersions
from metaraft.protocol.results import DeletionDone, Failed
from tests.metaraft.metadata import Metadata, etag, put, with_bucket


def filled(versioning: str) -> Metadata:
    metadata = with_bucket(Metadata())
    metadata.do(put("a", b"0"))
    if versioning != "off":
        metadata.do(SetVersioning("b", versioning))
    for number in range(12):
        metadata.do(put("abc"[number % 3], b"%d" % (number % 2)))
    return metadata


@pytest.mark.parametrize("versioning", ["off", "enabled", "suspended"])
@pytest.mark.exhaustive
def test_results_and_versions_are_those_of_single_deletes(versioning: str) -> None:
    draw = Random(versioning)
    conditions = (Condition(), Condition(), Condition(if_match=(etag(b"1"),)))
    for _ in range(20):
        together, alone = filled(versioning), filled(versioning)
        whiches = (None, VersionSelector(None), *(VersionSelector(draw.randrange(20)) for _ in range(4)))
        deletions = [Deletion(draw.choice("abcd"), draw.choice(conditions), draw.choice(whiches)) for _ in range(15)]
        key, command = together.next_key(), DeleteObjects("b", tuple(deletions), "owner")
        deleted = together.do(command, key=key)
        for number, one in enumerate(deletions):
            result = alone.do(DeleteObject("b", one.key, one.condition, one.which, "owner"))
            if not isinstance(result, Failed):
                result = DeletionDone(
                    result.revision, result.existed, result.null, result.delete_marker, result.stored_id
                )
            assert (deleted.done | deleted.refused)[number] == result
        together.restart()
        assert together.do(command, key=key) == deleted
        assert together.ask(ListVersions("b")) == alone.ask(ListVersions("b"))


def test_a_changed_object_leaves_out_the_later_deletions_of_its_key() -> None:
    stale = Deletion("a", checks_access=True, access=("", None, {"age": "old"}))
    current = Deletion("b", checks_access=True, access=("", None, {}))
    deleted = filled("off").do(DeleteObjects("b", (stale, None, current, Deletion("a"))))
    assert (list(deleted.done), deleted.refused) == ([2], {})


def test_too_many_deletions_are_refused() -> None:
    assert filled("off").code(DeleteObjects("b", (Deletion("a"),) * (DELETIONS_MAX + 1))) == "BadCommand"
