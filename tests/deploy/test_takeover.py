"""A container of a real MinIO is replaced by one of Trilith on the same volume, and then comes back."""

import json
from pathlib import Path

import pytest
import yaml

from tests.clients.environments import program
from tests.deploy.engine import WAIT_S, Failed
from tests.manual import file_of, runs
from tests.migration.facts import differences, read_facts
from tests.migration.filling import fill, put
from tests.migration.stores import ENCODING, ROOT, VARIABLES, Store, files_of
from tests.polling import block_until

PAGE = "docs/move/minio.md"


def test_only_the_image_changes(engine, folder, image, minio_image):
    (volume := folder / "data").mkdir()
    variables = [f"--env={name}={value}" for name, value in (VARIABLES | ENCODING | {"MINIO_UPDATE": "off"}).items()]
    service = (*variables, f"--volume={volume}:/data", "--publish=127.0.0.1::9000")
    minio = (f"--volume={Path(program('minio')).resolve()}:/minio:ro", "--entrypoint=/minio", minio_image)

    def start(*words):
        container = engine.start(*service, *words, "server", "/data")
        block_until((store := Store(container.url())).serves, logs=container.logs, timeout_s=WAIT_S)
        return container, store

    old, store = start(*minio)
    facts = read_facts(store, keys := fill(store))
    old.stop()
    files = files_of([volume])

    with pytest.raises(Failed, match='user: "0"'):
        engine.run(*service, image, "server", "/data")
    new, store = start(*engine.locked_down, "--memory=512m", minio_image)
    assert differences(facts, read_facts(store, keys)) == {}
    new.run("mc", "ready", "local")
    assert "MinIO's files are still in /data." in new.run("trilith", "status")
    assert new.stop() == 0
    assert files_of([volume]) == files

    assert differences(facts, read_facts(start(*minio)[1], keys)) == {}


@runs(PAGE, "docker build", "docker compose")
def test_compose_moves_from_minio_and_back_as_the_manual_says(engine, folder):
    def started(service):
        container = project.container(service)
        block_until((store := Store(container.url())).serves, logs=container.logs, timeout_s=WAIT_S)
        return store

    def write_file(**services):
        (folder / "compose.yaml").write_text(json.dumps({"services": services, "volumes": {"store": {}}}))

    image = engine.image_of_page(PAGE, "docker build")
    ours = yaml.safe_load(file_of(PAGE, "yaml"))["old-minio"]
    ours |= {"image": image, "environment": VARIABLES | {"MINIO_UPDATE": "off"}, "ports": ["127.0.0.1::9000"]}
    binary = f"{Path(program('minio')).resolve()}:/minio:ro"
    of_minio = ours | {"entrypoint": "/minio", "volumes": [*ours["volumes"], binary]}
    write_file(minio=of_minio)
    project = engine.compose(folder / "compose.yaml", folder, image)
    project.up()
    put(store := started("minio"), "/photos")
    put(store, "/photos/deleted", b"from MinIO")

    with project.terminal() as terminal:
        write_file(minio=ours)
        terminal.follow(PAGE, "docker compose run")
        store = started("minio")
        assert store.must("GET", "/photos/deleted").body == b"from MinIO"
        store.must("DELETE", "/photos/deleted")
        put(store, "/photos/later", b"from Trilith")

        write_file(minio=ours, **{"old-minio": of_minio})
        terminal.replace |= dict(zip(("ROOT_USER", "ROOT_PASSWORD"), ROOT, strict=True))
        terminal.follow(PAGE, "Roll back to MinIO")
        store = started("old-minio")
        assert store.must("GET", "/photos/later").body == b"from Trilith"
        assert store.send("GET", "/photos/deleted").status == 404
