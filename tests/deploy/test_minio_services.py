"""Compose files that were written for MinIO run under Docker's Compose, with only the image changed."""

from pathlib import Path

import pytest

from tests.deploy.engine import call
from tests.migration.stores import Store

DATA = "stored in chunks\n" * 1000


@pytest.mark.parametrize(
    ("target", "name"),
    [("minio", name) for name in ("folder-as-bucket", "older-names", "no-command", "four-drives", "init-container")]
    + [("minio", "only-secrets"), ("", "for-the-default-image")],
)
def test_a_service_becomes_healthy_and_a_new_container_has_its_objects(engine, folder, target, name):
    (folder / "user").write_text("shop\n")
    (folder / "password").write_text("from-a-secret\n")
    project = engine.compose(Path(__file__).with_name("minio_services.yaml"), folder, engine.image(target))
    container = project.container(name)
    for use in ("mc pipe store/files/key", "mc cat store/files/key"):
        project.up(name)
        container.wait_healthy()
        labels = container.inspect()["Config"]["Labels"]
        script = [f"mc alias set store {container.url()} {labels['key']}", labels.get("init", "true"), use]
        output = call(
            "sh", "-c", " && ".join(script), given=DATA, environment={"HOME": str(folder), "MC_UPDATE": "off"}
        )
        assert container.stop() == 0
        project("rm", "--force", "--volumes", name)  # keeps only the volumes that the file names
    assert output.endswith(DATA)


def test_the_jobs_of_minios_client_wait_for_the_server_and_set_it_up(engine, folder, minio_image):
    project = engine.compose(Path(__file__).with_name("minio_jobs.yaml"), folder, engine.image("mc"))
    project.override("store", image=minio_image)
    project.up()
    for job in ("older-names", "as-in-a-chart", "only-arguments"):
        assert engine("wait", project.container(job).name).strip() == "0", job
    store = Store(project.container("store").url(), ("shop", "long-secret"))
    assert store.send("HEAD", "/only-arguments").status == 200
    for bucket in ("older-names", "as-in-a-chart"):
        assert store.fetch(f"/{bucket}/seed").body == b"seed\n"
