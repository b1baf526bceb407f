"""The Containerfile, compose.yaml and the systemd unit run a cluster, as they are written (see `image`)."""

import json
import os
import re
import shlex
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack
from dataclasses import replace
from pathlib import Path

import pytest

from tests.clients.deployment.image import ROOT, Image, build, running
from tests.clients.environments import debian, environment, program
from tests.folders import DISK, short_folder
from tests.probe.namespaces import NEEDED, address_of, connected_hosts, name_of
from tests.seeded import random_bytes

pytestmark = [pytest.mark.clients, NEEDED]

DATA = "stored in chunks\n" * 1000
PUT, GET = ("trilith", "put", "-", "default/key"), ("trilith", "cat", "default/key")

_AS_JSON = "import json, sys, yaml; json.dump(yaml.safe_load(open(sys.argv[1])), sys.stdout)"


@pytest.fixture(scope="module")
def images() -> Iterator[dict[str, Image]]:
    """The images by their targets, and three hosts for them."""
    with connected_hosts(3), short_folder(DISK) as folder:
        pip = [sys.executable, "-m", "pip", "wheel", "--quiet", "--wheel-dir", folder / "wheels"]
        subprocess.run(
            [*pip, "--constraint", ROOT / "constraints.txt", f"{ROOT}[amqp,kafka,ldap,nats,tracing]", "hatchling"],
            check=True,
        )
        yield build(folder, folder / "wheels")


@pytest.fixture
def image(images: dict[str, Image]) -> Image:
    return images[""]


@pytest.fixture
def folder() -> Iterator[Path]:
    """A folder for volumes."""
    with short_folder() as made:
        yield made


@pytest.fixture
def cgroup() -> Iterator[Path]:
    """A new control group below that of this process."""
    mounts = [line.split()[1] for line in Path("/proc/mounts").read_text().splitlines() if " cgroup2 rw" in line]
    if not mounts:
        pytest.skip("systemd needs a writable cgroup2 file system")
    own = Path("/proc/self/cgroup").read_text().rpartition("0::")[2].strip()
    made = Path(tempfile.mkdtemp(prefix="trilith-", dir=mounts[0] + own))
    yield made
    for group, _, _ in made.walk(top_down=False):
        group.rmdir()


def on_host(host: int) -> list[str]:
    """Runs the command that follows in the network of a host."""
    return ["nsenter", f"--net=/run/netns/{name_of(host)}"]


def new_volume(image: Image, folder: Path) -> dict[str, Path]:
    """The mount of a new volume, which has the content and the owner of its folder in the image."""
    subprocess.run(["cp", "-a", f"{image.root}{image.settings['VOLUME']}", folder], check=True)
    return {image.settings["VOLUME"]: folder}


def with_defaults(variables: dict[str, str]) -> dict[str, str]:
    """The variables of a service as Compose passes them if the user has set none: `${NAME:-DEFAULT}` is DEFAULT."""
    return {name: re.sub(r"\$\{\w+:-(.*?)\}", r"\1", value) for name, value in variables.items()}


def read_yaml(file: Path):
    python = environment("deployment", Path(__file__).with_name("requirements.txt"))
    return json.loads(subprocess.check_output([python, "-c", _AS_JSON, file]))


def check_reachable(host: int, port: str) -> None:
    """Another host reaches the port, so an engine can publish it."""
    url = f"http://{address_of(host)}:{port}/minio/health/live"
    subprocess.run([*on_host(host % 3 + 1), "curl", "--fail", "--silent", "--noproxy", "*", url], check=True)


def test_a_container_becomes_healthy_and_keeps_its_objects_in_the_volume(image: Image, folder: Path) -> None:
    check = image.words("HEALTHCHECK")
    assert subprocess.run(on_host(1) + image.command_line(check, {}), check=False).returncode == 1
    line = image.command_line(image.words("ENTRYPOINT") + image.words("CMD"), new_volume(image, folder / "store"))
    for is_first in (True, False):
        with running(image, on_host(1) + line) as container:
            container.retry(*check)
            if is_first:
                container.retry(*PUT, given=DATA)
            assert container.retry(*GET) == DATA
            check_reachable(1, image.settings["EXPOSE"].split()[0])
            assert container.stop() == 0
    assert (folder / "store/credentials.json").stat().st_uid != 0


def test_a_container_runs_an_edge_for_another_host(image: Image, folder: Path) -> None:
    entry, check = image.words("ENTRYPOINT"), image.words("HEALTHCHECK")
    line = image.command_line(entry + image.words("CMD"), new_volume(image, folder / "store"))
    with running(image, on_host(1) + line) as origin:
        origin.retry(*PUT, given=DATA)
        origin.run("trilith", "bucket", "set", "default", "--access", "public-read")
        token = origin.run("trilith", "edge", "add", "near").strip()
        own = replace(image, environment=image.environment | {"TRILITH_EDGE_TOKEN": token})
        words = ["edge", "run", "/data", "--s3-listen", "0.0.0.0", "--insecure-listen"]
        with running(own, on_host(2) + own.command_line(entry + words, new_volume(own, folder / "cache"))) as edge:
            edge.retry(*check)
            assert origin.retry("curl", "--fail", "--silent", f"http://{address_of(2)}:9000/default/key") == DATA
            assert edge.stop() == 0


def test_the_services_of_compose_form_a_cluster_that_survives_the_loss_of_one(image: Image, folder: Path) -> None:
    compose = read_yaml(ROOT / "compose.yaml")
    (folder / "secret").write_text(random_bytes(32).hex() + "\n")
    names = "".join(f"{address_of(host)} {name}\n" for host, name in enumerate(compose["services"], 1))
    (folder / "hosts").write_text(f"127.0.0.1 localhost\n{names}")
    services = dict(enumerate(compose["services"].values(), 1))
    with ExitStack() as stack:
        containers = {}
        for host, service in services.items():
            assert service["build"] == {"context": ".", "dockerfile": "Containerfile"}
            [(volume, inside)] = (text.split(":") for text in service["volumes"])
            assert (volume in compose["volumes"], inside) == (True, image.settings["VOLUME"])
            mounts = {f"/run/secrets/{name}": folder / compose["secrets"][name]["file"] for name in service["secrets"]}
            mounts |= new_volume(image, folder / volume) | {"/etc/hosts": folder / "hosts"}
            own = replace(image, environment=image.environment | with_defaults(service["environment"]))
            line = own.command_line(image.words("ENTRYPOINT") + service["command"], mounts, service["hostname"])
            containers[host] = stack.enter_context(running(own, on_host(host) + line))
        for host, container in containers.items():
            url = f"http://{address_of(host)}:9000/minio/health/live"  # while it joins, it listens only on loopback
            container.retry("curl", "--fail", "--silent", url)
            container.retry(*image.words("HEALTHCHECK"))
            check_reachable(host, services[host]["ports"][0].rpartition(":")[2])
        containers[1].retry(*PUT, given=DATA)
        assert containers[1].stop() == 0
        assert containers[3].retry(*GET) == DATA
        containers[2].retry(*PUT, given=DATA * 2)


@pytest.mark.parametrize(
    ("target", "name"),
    [("minio", name) for name in ("init-container", "folder-as-bucket", "older-names", "no-command", "four-drives")]
    + [("", "init-container"), ("", "folder-as-bucket")],
)
def test_a_service_for_minio_runs_with_only_the_image_changed(images, folder, target, name):
    service = read_yaml(Path(__file__).with_name("minio_services.yaml"))["services"][name]
    own = replace(images[target], environment=images[target].environment | service.get("environment", {}))
    mounts = {inside: folder / source for source, inside in (text.split(":") for text in service["volumes"])}
    for volume in mounts.values():
        volume.mkdir() if target else new_volume(own, volume)
    (secret := folder / "password").write_text("from-a-secret\n")
    words = shlex.split(service.get("entrypoint", "")) or own.words("ENTRYPOINT")
    words += shlex.split(service.get("command", "")) or own.words("CMD")
    kind, *check = service["healthcheck"]["test"]
    client = {"PATH": f"{Path(program('mc')).parent}:{os.environ['PATH']}", "HOME": str(folder), "MC_UPDATE": "off"}
    for host, use in ((1, "mc pipe store/files/key"), (2, "mc cat store/files/key")):  # it returns at another address
        with running(own, on_host(host) + own.command_line(words, mounts | {"/run/secrets/password": secret})) as one:
            one.retry(*(check if kind == "CMD" else ["sh", "-c", *check]))
            alias = f"mc alias set store http://{address_of(host)}:9000 {service['x-key']}"
            script = " && ".join([alias, service.get("x-init", "true"), use])
            output = subprocess.check_output([*on_host(3), "sh", "-c", script], input=DATA, text=True, env=client)
            assert one.stop() == 0
    assert output.endswith(DATA)
    assert all(any(volume.glob("chunk-*")) for volume in mounts.values())


def test_the_default_image_says_what_to_do_with_a_volume_of_root(image, folder):
    line = image.command_line(["minio", "server", "/objects"], {"/objects": folder})
    done = subprocess.run(on_host(1) + line, capture_output=True, text=True, check=False)
    assert (done.returncode, 'user: "0"' in done.stderr) == (1, True)


def test_systemd_starts_the_unit_with_its_restrictions_and_stops_it(image: Image, folder: Path, cgroup: Path) -> None:
    """A user manager of root applies all settings of a unit, and unlike the system's it boots nothing."""
    systemd = debian("systemd", "/usr/lib/systemd/systemd")
    mounts = new_volume(image, folder / "store") | {"/run/units": folder, "/sys/fs/cgroup": cgroup}
    (folder / "trilith.service").write_bytes(
        subprocess.check_output(image.command_line(["trilith", "service"], mounts))
    )
    variables = {"XDG_RUNTIME_DIR": "/run", "SYSTEMD_UNIT_PATH": "/run/units:/usr/lib/systemd/user"}
    host = replace(image, environment=image.environment | variables, settings={"USER": "0"})
    (folder / "empty.target").write_text("[Unit]\nDefaultDependencies=no\n")
    (folder / "basic.target").write_text("[Unit]\n")
    (folder / "service.d").mkdir()
    (folder / "service.d/log.conf").write_text("[Service]\nStandardOutput=append:/run/log\n")  # there is no journal
    script = f"mkdir -p /run/systemd/system; {systemd} --user --unit=empty.target --log-target=console & wait"
    in_cgroup = ["sh", "-ec", f'echo $$ > {cgroup}/cgroup.procs; exec "$@"', "sh"]
    with running(host, in_cgroup + on_host(1) + host.command_line(["sh", "-c", script], mounts)) as container:

        def shown(name: str) -> str:
            return container.retry("systemctl", "--user", "show", "--value", "--property", name, "trilith").strip()

        assert shown("LoadState") == "loaded"
        container.run("chmod", "777", "/run/systemd/notify")  # as that of the system's manager
        report = "systemctl --user status trilith; cat /run/log; exit 1"
        container.run("sh", "-c", f"systemctl --user start trilith || ({report}) >&2")
        container.retry(*PUT, given=DATA)
        assert container.retry(*GET) == DATA
        status = container.run("cat", f"/proc/{shown('MainPID')}/status")
        for fact in ("Uid:\t1000", "NoNewPrivs:\t1", "Seccomp:\t2", "CapBnd:\t0000000000000400"):  # low ports
            assert fact in status
        edge = """
            mkdir /data/edge && trilith edge add near > /data/edge/token && chown -R 1000 /data/edge
            trilith service /data/edge --edge '--port 80 --size 1GiB' > /run/units/edge.service
            trilith bucket set default --access public-read && systemctl --user start edge || (cat /run/log; false) >&2
        """
        container.run("sh", "-ec", edge)
        assert container.run("curl", "--fail", "--silent", "http://127.0.0.1/default/key") == DATA
        container.run("systemctl", "--user", "stop", "edge", "trilith")
        assert (shown("ActiveState"), shown("Result")) == ("inactive", "success")
