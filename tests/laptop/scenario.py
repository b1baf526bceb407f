"""What a user of macOS or Windows does. It needs only the installed package, and changes only a temporary folder.

    python tests/laptop/scenario.py [--pretend PLATFORM] [--url URL --pin PIN]

With a URL it also uses that cluster, which must be new, with the root key in AWS_ACCESS_KEY_ID and
AWS_SECRET_ACCESS_KEY. All commands run in this process, so that the modules are imported once.
"""

import argparse
import contextlib
import hashlib
import json
import os
import tempfile
import time
from pathlib import Path

import click
from click.testing import CliRunner
lazy from hidden import pretend

lazy import trilith
lazy from api.cli.main import main as root_command
lazy from api.cli.objects.equal_files import stat_for_fingerprint
lazy from api.cli.objects.folders import StoredListing, fetch_objects_into_folder
lazy from api.cli.objects.transfers import Transfers
lazy from api.cli.output import SkippedObjects
lazy from api.cli.times import parse_time
lazy from api.client.progress import ProgressMeter
lazy from cluster.errors import suppress_refused
lazy from trilith._client import multipart
lazy from trilith._client.name_collisions import name_collision_error
lazy from trilith._client.names import Name
lazy from trilith._client.resume_state import open_resume_file, uploads_folder
lazy from trilith._client.settings import ConnectionSettings
lazy from trilith._protocol.schema import ObjectEntry

WITHOUT_CLUSTER = ("login", "profile", "completion", "man", "metrics dashboard", "metrics alerts")
ALIKE = ("Dir/a", "dir/a", "README", "Readme", "cafe\u0301", "caf\u00e9")
NOT_ON_WINDOWS = ("..\\out", "C:x", "a:b", "CON", "sub/nul.txt", "dot.", "space ", "what?")
BINARY = b"\r\n\x1a\n\xff\0"


def run(*words, code=0, **options):
    done = CliRunner().invoke(root_command, [*map(str, words)], catch_exceptions=False, **options)
    assert done.exit_code == code, (words, done.exit_code, done.output)
    return done


def commands(command, *words):
    """Each command and group, with the words that name it."""
    yield words, command
    if isinstance(command, click.Group):
        for name in command.list_commands(None):
            yield from commands(command.get_command(None, name), *words, name)


def contents(folder):
    return {one.relative_to(folder).as_posix(): one.read_bytes() for one in Path(folder).rglob("*") if one.is_file()}


def check_help_and_refusals():
    """Each command has its help. A command that takes no endpoint says that it needs Linux."""
    Path("1").write_text("1")
    arguments = {"settings set": ["copies=1"], "backup add": ["."], "backup adopt": ["."], "edge run": ["."]}
    arguments |= {"class add": ["GLACIER"], "class set": ["GLACIER", "--disks=1"], "class remove": ["GLACIER"]}
    for words, command in commands(root_command):
        assert "Usage:" in run(*words, "--help").stdout
        name, options = " ".join(words), [one.opts[0] for one in command.params]
        if not (isinstance(command, click.Group) or "--endpoint" in options or name.startswith(WITHOUT_CLUSTER)):
            needed = [one for one in command.params if one.required or one.metavar == "DIRECTORY"]
            given = [f"{one.opts[0]}=1" if isinstance(one, click.Option) else "1" for one in needed]
            (line,) = run(*words, *arguments.get(name, given), code=1).output.splitlines()
            assert "NeedsLinux" in line, (name, line)
    assert os.listdir() == ["1"]
    for line in ("man", "completion zsh", "metrics dashboard", "metrics alerts", "profile list", "--version"):
        run(*line.split())
    assert "trilith login" in run("ls", code=1).output
    with contextlib.suppress(RuntimeError), trilith.LocalCluster():
        raise AssertionError("it needs Linux")


def check_files(platform):
    """The parts of a transfer that depend on the system."""

    def write(entry, file, _client, _meter, *, is_new):
        yield from ()
        if is_new and file.exists():
            raise name_collision_error(file)
        file.write_bytes(entry.key.encode())

    keys, skipped = {*ALIKE, *NOT_ON_WINDOWS}, SkippedObjects()
    with Transfers(ConnectionSettings("http://localhost", "", ""), 1, ProgressMeter(None), skipped) as transfers:
        listing = StoredListing(ObjectEntry(key=key, size=1, etag="", created="") for key in sorted(keys))
        fetch_objects_into_folder(listing, "", Path("names"), transfers, write, lambda _: None)
    assert contents("names") == {key: key.encode() for key in keys - {*skipped.errors}}
    assert {*skipped.errors} - {*ALIKE[1::2]} == {*(NOT_ON_WINDOWS if platform == "win32" else ())}

    file = Path("names/README")
    before = stat_for_fingerprint(file)
    time.sleep(0.05)  # more than a tick of the file system's clock
    file.write_bytes(b"CHANGE")
    os.utime(file, ns=(before.st_atime_ns, before.st_mtime_ns))
    assert stat_for_fingerprint(file).st_ctime_ns != before.st_ctime_ns

    upload = ("url", Name("b", "k"), file)
    with open_resume_file(*upload), suppress_refused("UploadUnderWay"), open_resume_file(*upload):
        raise AssertionError("the state is not locked")
    assert os.listdir(uploads_folder()) == []
    assert parse_time("2026-01-01 01:00 Europe/Berlin", 2e9) == parse_time("2026-01-01T00:00Z", 2e9)


def check_transfers():
    multipart.LARGE_BYTES = 5 << 20
    Path("up/sub").mkdir(parents=True)
    files = {"a.js": BINARY, "sub/\u732b.txt": b"cat", "large": hashlib.shake_128().digest(6 << 20)}
    for name, content in files.items():
        Path("up", name).write_bytes(content)
    assert "in 2 parts" in run("put", Path("up/large"), "box/tree/", "--part-size=5M").stdout
    assert "2 changed, 1 unchanged" in run("sync", Path("up").absolute(), "box/tree").output
    run("sync", "box/tree", f".{os.sep}down")
    Path("down/a.js").write_text("changed")
    Path("down/sub/extra").touch()
    assert "2 changed, 2 unchanged" in run("sync", "--delete", "box/tree", Path("down").absolute()).output
    assert contents("down") == files
    run("cp", Path("up/a.js").absolute(), "box")
    run("cp", "box/a.js", f".{os.sep}new{os.sep}")
    assert contents("new") == {"a.js": BINARY} == {"a.js": run("cat", "box/a.js").stdout_bytes}
    run("get", "box/a.js", os.devnull)

    for key in ("README", "Readme"):
        run("put", "-", f"box/alike/{key}", input=key)
    ignores_case = Path("UP").exists()
    run("sync", "--delete", "box/alike", "./alike", code=8 * ignores_case)
    assert Path("alike/README").read_text() == "README"
    run("rm", "box/alike/README")
    run("sync", "--delete", "box/alike", "./alike", code=8 * ignores_case)
    assert contents("alike") == ({"README": b"README"} if ignores_case else {"Readme": b"Readme"})


ADMINISTRATION = """ls; ls box; stat box/a.js; du box; find box --match *.js; share box/a.js; mv box/a.js box/b.js
    cp box/b.js box/c.js; tag set box/b.js a=b; uploads list box; job list; bucket show box; bucket snapshot box one
    bucket set box --versioning; status --all; host list; disk list; class list; edge list; check
    disk set chunk-1 --weight 2 --plan; backup schedules; user add ann --no-permissions; user list; group add team
    policy attach ClusterAdministrator --user ann; key list ann; kms list; target list; openapi rest; rm -r box/tree"""


def check_cluster(url, pin):
    run("login", url, "--pin", pin, "--name", "lab")
    Path("data").mkdir()
    Path("data/cluster.toml").touch()  # the volume of a container
    run("bucket", "add", "box")
    check_transfers()
    for line in ADMINISTRATION.replace("\n", ";").split(";"):
        run(*line.split())
    Path("all.toml").write_bytes(run("export").stdout_bytes)
    run("apply", "all.toml")
    assert json.loads(run("status", "--json").stdout)["state"]
    assert "Run it on" in run("settings", "list", code=1).output
    assert "NeedsLinux" in run("up", code=1).output
    run("profile", "remove", "lab")


def main():
    parser = argparse.ArgumentParser()
    for name in ("--pretend", "--url", "--pin"):
        parser.add_argument(name)
    given = parser.parse_args()
    if given.pretend:
        pretend(given.pretend)
    with tempfile.TemporaryDirectory() as folder, contextlib.chdir(folder):
        os.environ.update(XDG_CONFIG_HOME=folder, XDG_STATE_HOME=folder)
        check_help_and_refusals()
        check_files(trilith.sys.platform)
        if given.url:
            check_cluster(given.url, given.pin)


if __name__ == "__main__":
    main()
