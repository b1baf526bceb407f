"""The images keep the conventions of containers."""

import json

import httpx2
import pytest

from tests.clients.environments import FOLDER, environment
from tests.deploy.debian import online
from tests.deploy.engine import Failed, call, s3_client
from tests.manual import runs, steps, words

DATA = "stored in chunks\n" * 1000
PUT, GET = ("trilith", "put", "-", "default/key"), ("trilith", "cat", "default/key")


def test_a_new_container_with_another_name_and_port_serves_the_objects_of_the_volume(engine, image):
    volume = f"--volume={engine.volume()}:/data"
    for name in ("0123456789ab", "My_NAS.local"):
        container = engine.start(volume, f"--hostname={name}", "--publish=127.0.0.1::9000", image)
        container.wait_healthy()
        if name.isalnum():
            container.retry(*PUT, given=DATA)
        s3 = s3_client(container.url(), **json.loads(container.run("cat", "/data/credentials.json")))
        link = s3.generate_presigned_url("get_object", {"Bucket": "default", "Key": "key"})
        assert httpx2.get(link, trust_env=False).text == DATA
        container.retry("trilith", "status")
        assert container.run("stat", "--format=%u", "/data/credentials.json") == "1000\n"
        assert container.stop() == 0


@pytest.mark.sample(every=2, rest="soak")
@pytest.mark.parametrize(
    ("target", "user", "command"),
    [
        ("", "1000650000:0", ()),
        ("", "1026:100", ("server", "/data/{1...4}")),
        ("minio", "12345:12345", ("server", "/data")),
        ("", "0", ()),
    ],
)
def test_any_user_id_runs_with_nothing_writable_but_the_volume(engine, folder, target, user, command):
    image = engine.image(target)
    # Docker gives a new volume the owner and the mode of the image's folder. Podman changes the owner.
    no_volume = ["--image-volume=ignore"] if engine.is_podman else []
    engine.run("--user=0", f"--volume={folder}:/copy", "--entrypoint=cp", *no_volume, image, "-a", "/data", "/copy")
    options = [f"--user={user}", f"--volume={folder}/data:/data", *engine.locked_down]
    options += [f"--env=TRILITH_DIR={command[1].replace('{1...4}', '1')}"] if command else []
    for is_first in (True, False):
        container = engine.start(*options, "--env=MINIO_DEFAULT_BUCKETS=default", image, *command)
        container.retry("curl", "--fail", "--silent", "http://localhost:9000/minio/health/cluster")
        if target:
            container.run("sh", "-c", "mc ready local && mc stat local/default")
            container.run("sh", "-c", "mc alias set own http://localhost:9000 '' '' && mc ready own")
        if is_first:
            container.retry(*PUT, given=DATA)
            container.run("trilith", "sync", "/etc/skel", "s3://default/files")
            container.run("trilith", "settings", "set", "s3.region=eu-west-1")
        assert container.retry(*GET) == DATA
        container.retry("trilith", "status")
        assert container.stop() == 0


@pytest.mark.parametrize(("folders", "first"), [("/data", "/data"), ("/data/{1...2}", "/data/1")])
def test_a_command_of_root_acts_as_the_user_of_the_server(engine, image, folders, first):
    container = engine.start("--user=12345:12345", f"--env=TRILITH_DIR={first}", image, "server", folders)
    container.wait_healthy()
    container.retry("trilith", "status")
    script = "TRILITH_BACKUP_PASSWORD=chosen-here trilith backup add /root/saved --metadata-only; "
    script += "trilith settings set s3.region=eu-west-1"
    engine("exec", "--user=0", container.name, "sh", "-ec", script)
    assert "eu-west-1" in container.run("cat", f"{first}/cluster.toml")
    assert container.run("find", "/data", "-mindepth", "1", "-user", "root") == ""


def test_the_console_works_while_another_store_has_the_number_of_its_object_port(engine, image):
    with online():
        python = environment("console", FOLDER / "console" / "requirements.txt")
    other = engine.start("--publish=127.0.0.1:9000:9000", image, "server", "/data")
    own = engine.start("--publish=127.0.0.1:9001:9001", image, "server", "/data", "--console-address=:9001")
    other.wait_healthy()
    own.wait_healthy()
    root = json.loads(own.run("trilith", "key", "show-root", "--json"))
    key = {"AWS_ACCESS_KEY_ID": root["access_key"], "AWS_SECRET_ACCESS_KEY": root["secret_key"]}
    call(python, FOLDER / "console" / "mapped_port.py", own.url(9001), environment=key)


def test_the_health_check_fails_without_a_server(engine, image):
    container = engine.start("--entrypoint=sleep", image, "infinity")
    with pytest.raises(Failed, match="port 9000"):
        container.run(*container.inspect()["Config"]["Healthcheck"]["Test"][1:])


@runs("docs/run/containers.md", "The image")
def test_the_arguments_of_the_manual_publish_both_ports(engine):
    _, run = steps("docs/run/containers.md", "The image")
    image = engine.image_of_page("docs/run/containers.md", "The image")
    replace = {"-p ": "-p 127.0.0.1:", "store:": f"{engine.volume()}:", "trilith": image}
    container = engine.start(*words(run.command, replace)[2:])
    container.wait_healthy()
    for port in (9000, 9001):
        assert httpx2.get(f"{container.url(port)}/minio/health/live", trust_env=False).is_success


@runs("docs/use/edge.md", "podman run")
def test_a_container_runs_an_edge_for_another_host(engine, image, monkeypatch):
    network = f"--network={engine.network()}"
    origin = engine.start(network, image)
    origin.wait_healthy()
    origin.retry(*PUT, given=DATA)
    origin.run("trilith", "bucket", "set", "default", "--access", "public-read")
    monkeypatch.setenv("TRILITH_EDGE_TOKEN", origin.run("trilith", "edge", "add", "near").strip())
    [step] = steps("docs/use/edge.md", "podman run")
    replace = {"-p ": "-p 127.0.0.1:", "cache:": f"{engine.volume()}:", "trilith": image}
    edge = engine.start(network, *words(step.command, replace)[2:])
    edge.wait_healthy()
    assert origin.retry("curl", "--fail", "--silent", f"http://{edge.name}:9000/default/key") == DATA
    assert edge.stop() == 0


def test_the_default_image_says_what_to_do_with_a_volume_of_root(engine, image, folder):
    folder.chmod(0o755)
    with pytest.raises(Failed, match='user: "0"'):
        engine.run(f"--volume={folder}:/objects", image, "server", "/objects")
