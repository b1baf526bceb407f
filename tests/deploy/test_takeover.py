"""A container of a real MinIO is replaced by one of Trilith on the same volume, and then comes back."""

from pathlib import Path

import pytest

from tests.clients.environments import program
from tests.deploy.engine import WAIT_S, Failed
from tests.migration.facts import differences, read_facts
from tests.migration.filling import fill
from tests.migration.stores import ENCODING, VARIABLES, Store, files_of
from tests.polling import block_until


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
