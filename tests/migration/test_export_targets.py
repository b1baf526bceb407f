"""Exports to real SeaweedFS and Garage, which interpret policies and websites differently, or have no versions."""

import pytest

from tests.api.migration.exporting.conftest import _state_folder, here  # noqa: F401 - fixtures
from tests.api.migration.importing.between_clusters import blocking
from tests.clients.other_stores import ACCESS, run_garage
from tests.folders import DISK, short_folder
from tests.migration import exporting
from tests.migration.export_oracle import contents, read_bucket
from tests.migration.exporting import ONLY_ANONYMOUS, export, set_policy, statement
from tests.migration.filling import put

pytestmark = pytest.mark.clients


@pytest.fixture
def target(request):
    with short_folder(DISK) as folder, exporting.real_target(request.param, folder) as running:
        yield running


@pytest.mark.parametrize("target", ["seaweedfs", "garage"], indirect=True)
@blocking
def test_only_a_bucket_that_is_entirely_public_is_opened(here, target):  # noqa: F811
    names = ("denied", "blocked", "partly", "history", "entirely")
    for name in names:
        put(here, f"/{name}")
        if target.web:  # Garage serves only buckets with a global name, which S3 cannot create
            run_garage(target.folder, "bucket", "create", name)
            run_garage(target.folder, "bucket", "allow", "--read", "--write", "--owner", name, "--key", ACCESS)
        if name == "history":
            exporting.set_versioning(here, name)
            put(here, f"/{name}/page", b"a mistake")
        for key in ("page", "private/wages"):
            put(here, f"/{name}/{key}", b"content")
        grant = statement("Allow", "s3:GetObject", f"{name}/{'page' if name == 'partly' else '*'}")
        denial = statement("Deny", "s3:GetObject", f"{name}/private/*", **ONLY_ANONYMOUS)
        set_policy(here, name, grant, *[denial] * (name == "denied"))
        exporting.set_website(here, name)
    exporting.block_public_access(here, "blocked")

    report = export(here, target.store, code=8)
    assert report["errors"] == {}
    for name in names:
        found = read_bucket(target.store, name)
        assert ("private/wages", b"content") in contents(found)
        public = {key for key, _ in found.public}
        if target.web:
            host = {"host": f"{name}.web.localhost"}
            public = {key for key in found.objects if target.web.fetch(f"/{key}", headers=host).status == 200}
        assert public == ({*found.objects} if name == "entirely" else set()), name


@pytest.mark.parametrize("target", ["garage"], indirect=True)
@blocking
def test_a_store_without_versions_gets_the_current_objects_and_the_count_covers_all(here, target):  # noqa: F811
    for name in ("plain", "photos"):
        put(here, f"/{name}")
    exporting.set_versioning(here, "photos")
    for path, body in (("/plain/a", b"a"), ("/photos/cat", b"old"), ("/photos/cat", b"new"), ("/photos/dog", b"dog")):
        put(here, path, body)
    for sent in (3, 0):
        report = export(here, target.store, code=8)
        assert (report["sent"], report["present"], report["in_cluster"], report["errors"]) == (sent, 3, 4, {})
    line = ("export", "s3", target.store.url)
    assert "all current objects were copied" in exporting.run_command(here, *line, target=target.store).output
    stranger = target.store._replace(key=(ACCESS, "wrong"))
    assert "Invalid signature" in exporting.run_command(here, *line, target=stranger).output
    here.must("DELETE", "/photos/dog")
    assert export(here, target.store, "--delete", "--yes", code=8)["deleted"] == 1
    assert contents(read_bucket(target.store, "photos")) == {("cat", b"new")}
