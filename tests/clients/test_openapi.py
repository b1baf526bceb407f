"""The OpenAPI documents are valid, and the clients that a generator makes from them work."""

import os
import subprocess
import sys
import tempfile
from pathlib import Path

import pytest

from chaos.harness.processes import ClusterProcesses
from cluster.local.create import ClusterOptions
from tests.clients.environments import environment

PROGRAM = """
import importlib, io, pkgutil, sys
import operator_api, rest_api
from operator_api.api.status import get_status
from operator_api.api.users import add_user, list_users
from operator_api.models import UserBody
from rest_api.api.buckets import create_bucket, get_bucket
from rest_api.api.objects import get_object, get_object_metadata, list_objects, put_object
from rest_api.models import NewScheme
from rest_api.types import File

for package in (operator_api, rest_api):
    for module in pkgutil.walk_packages(package.__path__, f"{package.__name__}."):
        importlib.import_module(module.name)

objects, operator, key = sys.argv[1:]
root = operator_api.AuthenticatedClient(operator, token=key)
assert get_status.sync(client=root).members
ann = add_user.sync(client=root, body=UserBody(name="ann"))
assert list_users.sync(client=root, details=True).users[0].keys[0].access_key == ann.access_key

client = rest_api.AuthenticatedClient(objects, token=f"{ann.access_key}:{ann.secret_key}")
assert get_bucket.sync("box", client=client).code == "NoSuchBucket"
assert create_bucket.sync("box", client=client, body=NewScheme(copies=1)).name == "box"
assert put_object.sync("box", "a/ü ?", client=client, body=File(io.BytesIO(b"\\xff text"))).size == 6
assert [each.key for each in list_objects.sync("box", client=client, prefix="a/").objects] == ["a/ü ?"]
assert get_object.sync("box", "a/ü ?", client=client).payload.read() == b"\\xff text"
described = {"x_content_type": "image/png", "x_metadata": "city=K%C3%B6ln&year=2026"}
put_object.sync("box", "b/c", client=client, body=File(io.BytesIO(b"png")), **described)
found = get_object_metadata.sync("box", "b/c", client=client)
assert (found.content_type, found.metadata.to_dict()) == ("image/png", {"city": "Köln", "year": "2026"})
"""


def run(*command, **options) -> str:
    done = subprocess.run(command, capture_output=True, text=True, timeout=600, check=False, **options)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


@pytest.mark.clients
def test_generated_clients_work(tmp_path) -> None:
    python, shape = environment("openapi"), ClusterOptions(members=1, apis=1)
    (tmp_path / "generator.yaml").write_text("post_hooks: []")
    with (
        tempfile.TemporaryDirectory(prefix="trilith-test-") as folder,
        ClusterProcesses(Path(folder, "c"), shape) as roles,
    ):
        access, operator = roles.access(), roles.access(operator=True).endpoint
        keys = {"AWS_ACCESS_KEY_ID": access.access_key, "AWS_SECRET_ACCESS_KEY": access.secret_key}
        for name, url in (("rest", access.endpoint), ("operator", operator)):
            command = (sys.executable, "-P", "-m", "api.cli.main", "openapi", name, "--endpoint", url)
            (tmp_path / "api.json").write_text(run(*command, env=os.environ | keys))
            run(python, "-m", "openapi_spec_validator", "api.json", cwd=tmp_path)
            options = (
                "--config",
                "generator.yaml",
                "--meta",
                "none",
                "--output-path",
                f"{name}_api",
                "--fail-on-warning",
            )
            run(python, "-m", "openapi_python_client", "generate", "--path", "api.json", *options, cwd=tmp_path)
        run(python, "-c", PROGRAM, access.endpoint, operator, ":".join(keys.values()), cwd=tmp_path)
