"""The images `minio` and `mc` have MinIO's own client, and the default image has none of it."""

from pathlib import Path

from tests.clients.environments import FOLDER

PASSWORD = "with:colon@and/more"
ROOT = ("--env=MINIO_ROOT_USER=shop", f"--env=MINIO_ROOT_PASSWORD={PASSWORD}")


def test_only_the_images_for_minio_have_the_client_with_its_licence_and_source(engine, image, minio_image):
    find = ("/", "-xdev", "(", "-name", "minio-client*", "-o", "-path", "*/bin/mc", ")")
    assert engine.run("--user=0", "--entrypoint=find", image, *find) == ""
    notices = [Path("/usr/share/doc/minio-client", name) for name in ("copyright", "SOURCE")]
    text = engine.run("--entrypoint=cat", minio_image, *notices)
    assert "GNU AFFERO GENERAL PUBLIC LICENSE" in text
    assert "/package/minio-client/0.0~" in text
    assert "MinIO, Inc." in engine.run(engine.image("mc"), "--version")


def test_each_line_of_a_job_succeeds_in_the_image(engine, minio_image):
    container = engine.start(*ROOT, minio_image, "server", "/data")
    variables = ("URL=http://localhost:9000", "ROOT_USER=shop", f"ROOT_PASSWORD={PASSWORD}")
    each_line = 'while read -r line; do sh -c "$line" </dev/null >&2 || { echo "failed: $line"; exit 1; }; done'
    container.run("mc", "ls", "local")
    for name in ("image_script.sh", "older_names_script.sh"):
        script = (FOLDER / "minio" / name).read_text()
        container.run("env", "--chdir=/tmp", *variables, "sh", "-c", each_line, given=script)


def test_the_alias_local_has_the_current_root_key_until_a_user_sets_it(engine, minio_image):
    container = engine.start(*ROOT, minio_image, "server", "/data")
    container.run("mc", "mb", "local/first")  # waits for the server
    container.run("trilith", "key", "rotate-root", "--revoke")
    container.retry("mc", "admin", "user", "add", "local", "reader", "reader-secret")
    container.run("mc", "admin", "policy", "set", "local", "readonly", "user=reader")
    assert "shop" not in container.run("cat", "/root/.mc/config.json")

    container.run("mc", "alias", "set", "local", "http://localhost:9000", "reader", "reader-secret")
    assert "AccessDenied" in container.run("sh", "-c", "! mc --json mb local/second")


def test_the_alias_local_has_the_random_key_of_a_server_without_variables(engine, minio_image):
    container = engine.start(minio_image, "server", "/data")
    container.run("mc", "mb", "local/first")
    assert "first" in container.run("trilith", "ls")
