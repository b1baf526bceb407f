"""Ansible's collection amazon.aws with its defaults."""

import json
import re
from pathlib import Path

import pytest

from tests.clients.environments import environment
from tests.clients.provisioning.provisioned import TAGS, check_absent, check_present, client
from tests.clients.scenarios.steps import new_name

pytestmark = pytest.mark.clients

PLAYBOOK = Path(__file__).with_name("playbook.yml")


def test_ansible_creates_changes_and_removes_without_drift(programs, store):
    python, name, key_file = environment("ansible"), new_name("ansible"), programs.folder / "key.json"
    programs.environ["AWS_REGION"] = "us-east-1"

    def changes(state, tags):
        """Run the playbook, and return how many of its tasks have changed something."""
        given = {"label": name, "labels": tags, "state": state, "key_file": str(key_file)}
        line = (python.with_name("ansible-playbook"), PLAYBOOK, "--extra-vars", json.dumps(given))
        return int(re.search(r"changed=(\d+)", programs(*line, timeout_s=600))[1])

    for tags, expected in zip(TAGS, (5, 3), strict=True):
        assert changes("present", tags) == expected
        assert changes("present", tags) == 0
        check_present(store, name, tags, json.loads(key_file.read_text()))
    assert changes("absent", {}) == 3
    check_absent(store, name)


def test_ansible_stores_objects_encrypted_by_default(programs, store):
    name, source = new_name("ansible"), programs.folder / "file"
    source.write_text("content" * 1000)
    given = json.dumps({"label": name, "source": str(source)})
    line = (
        environment("ansible").with_name("ansible-playbook"),
        PLAYBOOK.with_name("objects.yml"),
        "--extra-vars",
        given,
    )
    programs.environ["AWS_REGION"] = "us-east-1"
    for changed in (4, 0):
        assert f"changed={changed}" in programs(*line, timeout_s=600)
    assert client(store, "s3").head_object(Bucket=name, Key="stored")["ServerSideEncryption"] == "AES256"
    assert source.with_suffix(".fetched").read_text() == source.read_text()
