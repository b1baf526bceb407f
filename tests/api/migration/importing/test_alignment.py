"""The difference of a key leads to the source's versions in their order, and never touches what came from elsewhere."""

from hypothesis import given
from hypothesis import strategies as st

from api.migration.importing.alignment import compare_versions, copy_record_id, source_record_id
from api.migration.importing.listing import Version, Versions

LATER = "2030-01-01T00:00:00Z"


def at_source(number: int, body: str = "") -> Version:
    return Version("k", f"s{number}", "2026-01-01T00:00:00Z", body or f"etag{number}", 1, marker=body == "marker")


def copy_of(version: Version, number: int) -> Version:
    return Version("k", f"t{number}", LATER, version.etag, version.size, version.marker)


class Target:
    """This cluster with one key, and the record of copies."""

    def __init__(self) -> None:
        self.versions: Versions = ()
        self.copied: dict[str, str] = {}
        self._count = 0

    def add(self, version: Version, *, recorded: bool) -> None:
        self._count += 1
        stored = copy_of(version, self._count)
        self.versions += (stored,)
        if recorded:
            self.copied[copy_record_id(stored.version_id, stored.etag)] = source_record_id(version)

    def import_from(self, source: Versions, *, record_lost: bool = False, killed_after: int | None = None) -> bool:
        found = compare_versions(source, self.versions, self.copied, versioned=True)
        self.copied |= dict(found.found)
        if found.conflict:
            return False
        for version in found.missing[:killed_after]:
            self.add(version, recorded=not record_lost)
        if killed_after is None:
            self.versions = tuple(version for version in self.versions if version not in found.stale)
        return True


BODIES = st.sampled_from(["a", "b", "marker"])


@given(st.lists(st.tuples(BODIES, st.integers(0, 3), st.booleans(), st.none() | st.integers(0, 2)), max_size=12))
def test_imports_of_a_changing_key_end_equal(changes: list[tuple[str, int, bool, int | None]]) -> None:
    source: Versions = ()
    target = Target()
    for number, (body, expired, record_lost, killed_after) in enumerate(changes):
        source += (at_source(number, body),)
        target.import_from(source, record_lost=record_lost and not expired, killed_after=killed_after)
        if all(copy_record_id(each.version_id, each.etag) in target.copied for each in target.versions):
            source = source[expired:]
    assert target.import_from(source)
    assert [(each.etag, each.marker) for each in target.versions] == [(each.etag, each.marker) for each in source]


def test_a_version_that_a_client_has_stored_here_stays_the_current_one() -> None:
    target = Target()
    target.import_from((at_source(1),))
    target.add(at_source(99, "of a client"), recorded=False)
    found = compare_versions((at_source(1), at_source(2)), target.versions, target.copied, versioned=True)
    assert found.conflict
    assert found.foreign == target.versions[1:]
    assert not compare_versions((at_source(1),), target.versions, target.copied, versioned=True).conflict


def test_an_object_without_versions_is_copied_again_if_only_its_metadata_may_have_changed() -> None:
    before, after = (Version("k", "null", f"2026-01-01T0{hour}:00:00Z", "etag", 1) for hour in (1, 2))
    copy = Version("k", "null", "2026-01-01T01:30:00Z", "etag", 1)
    recorded = {copy_record_id("null", "etag"): source_record_id(before)}
    assert not compare_versions((before,), (copy,), recorded, versioned=False).missing
    assert not compare_versions((before,), (copy,), {}, versioned=False).missing
    for copied in (recorded, {}):
        found = compare_versions((after,), (copy,), copied, versioned=False)
        assert (found.missing, found.conflict) == ((after,), False)
