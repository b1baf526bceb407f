"""The fixtures of the part `deploy`: a container engine, and the images of the Dockerfile.

The tests use the machine's own engine if `TRILITH_TEST_ENGINE` names it (`podman` or `docker`), or if Podman has the
base image. `TRILITH_TEST_BASE` names another base image for that engine. Otherwise see `podman` and `debian`.
"""

import os
import re
import shutil
import subprocess
from contextlib import ExitStack
from dataclasses import replace
from pathlib import Path

import pytest

from tests.deploy import podman
from tests.deploy.debian import ROOT, locked
from tests.deploy.engine import Base, Engine
from tests.folders import DISK, short_folder
from tests.polling import block_until
from tests.stored.releases import RELEASES, extract_source

BASE = os.environ.get("TRILITH_TEST_BASE") or re.findall(r"ARG BASE=(.*)", (ROOT / "Dockerfile").read_text())[0]


@pytest.fixture(scope="module")
def module_engine():
    """The engine of a test file. Tests reach its published ports at 127.0.0.1."""
    with short_folder(DISK) as folder, ExitStack() as stack:
        if program := _ordinary_engine():
            stack.enter_context(locked("engine"))  # the machine's own engine has each port once

            def build(_name: str, checkout: Path, options: list[str]) -> None:
                line = [program, "build", f"--build-arg=BASE={BASE}", *options, checkout]
                subprocess.run(line, env=os.environ | {"BUILDAH_FORMAT": "docker"}, check=True)

            engine = Engine([program], {}, build, lambda: Base(BASE, [f"--build-arg=BASE={BASE}"], []), stack)
        elif os.getuid() == 0 and shutil.which("podman"):
            engine = Engine(stack.enter_context(podman.isolated(folder)), {}, podman.build, podman.base, stack)
        else:
            pytest.skip("containers need TRILITH_TEST_ENGINE, or root and `.ci/packages deploy`")
        if engine.is_podman:
            address = engine.environment_of_compose["DOCKER_HOST"] = f"unix://{folder}/engine.sock"
            service = stack.enter_context(subprocess.Popen([*engine.line, "system", "service", "--time=0", address]))
            stack.callback(service.terminate)
            block_until((folder / "engine.sock").exists)
        yield engine


@pytest.fixture
def engine(module_engine, folder):
    """The same engine. The containers, volumes and projects of the test are removed after it, and then `folder`."""
    with ExitStack() as removals:
        yield replace(module_engine, removals=removals)


@pytest.fixture
def folder():
    """A folder on a disk."""
    with short_folder(DISK) as made:
        yield made


@pytest.fixture(scope="module")
def image(module_engine):
    """The name of the default image, built from the working tree."""
    return module_engine.image()


@pytest.fixture(scope="module")
def minio_image(module_engine):
    """The name of the image with `--target minio`."""
    return module_engine.image("minio")


@pytest.fixture(scope="module")
def old_image(module_engine):
    """The name of the default image of the last release."""
    with short_folder(DISK) as checkout:
        extract_source(RELEASES[-1].commit, checkout)
        return module_engine.image(checkout=checkout)


def _ordinary_engine() -> str | None:
    if named := os.environ.get("TRILITH_TEST_ENGINE"):
        return named
    has_base = shutil.which("podman") and subprocess.call(["podman", "image", "exists", BASE]) == 0
    return "podman" if has_base else None
