"""A host applies a file at its start, and an export with secrets sets up a second site."""

import subprocess
import sys

import pytest

from tests.folders import DISK, short_folder
from tests.polling import block_until

pytestmark = pytest.mark.probe

TRILITH = (sys.executable, "-m", "trilith")
SITE = """
[bucket.photos]
versioning = true
[user.app]
rights = { photos = ["list"] }
[key.app-key]
user = "app"
secret = { file = "secret" }
"""


def test_up_and_server_apply_a_file_before_they_are_ready():
    with short_folder(DISK) as folder:

        def run(*words, code=0):
            done = subprocess.run([*TRILITH, *words], cwd=folder, capture_output=True, text=True, check=False)
            assert done.returncode == code, done.stderr
            return done

        up = ("up", "first", "--detach", "--members=1", "--apis=1", "--port=0", "--admin-port=0", "--apply=site.toml")
        (folder / "secret").write_text("open-sesame\n")
        (folder / "site.toml").write_text(SITE + '[bucket.wide]\ncoded = "8+3"\n')
        try:
            assert "bucket.wide" in run(*up, code=1).stderr
            (folder / "site.toml").write_text(SITE)
            run(*up)
            exported = run("export", "--dir", "first", "--secrets", "secrets").stdout
        finally:
            subprocess.run([*TRILITH, "down", "first"], cwd=folder, check=False)
        assert "[bucket.photos]\nversioning = true\n" in exported
        (folder / "site.toml").write_text(exported)
        line = [*TRILITH, "server", "second", "--address", "127.0.0.1:0", "--apply", "site.toml"]
        with subprocess.Popen(line, cwd=folder) as server:
            try:
                block_until(lambda: server.poll() is not None or (folder / "second/endpoints.json").exists())
                assert run("export", "--dir", "second", "--secrets", "secrets").stdout == exported
            finally:
                server.terminate()
        assert (folder / "secrets/key.app-key.secret").read_text() == "open-sesame\n"
