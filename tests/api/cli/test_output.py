"""The output and the exit codes of commands."""

import errno
import io
import json
import os
import select
import subprocess
import sys

import click
import pytest
from click.testing import CliRunner
from hypothesis import given
from hypothesis import strategies as st

from api.cli.main import main
from api.cli.options import json_option
from api.cli.output import JsonList, print_json, print_message, progress_meter
from api.client.progress import escape_for_terminal
from api.client.terminal import exit_code, exit_on_error, unwrap_interrupt
from cluster.errors import Corrupt, OutcomeUnknown, Refused, TrilithError, Unavailable
from cluster.exit_codes import CommandExit
from cluster.text import human_bytes


@pytest.mark.parametrize(
    ("error", "code"),
    [
        (Refused("BadDigest", "m"), 1),
        (Refused("NoSuchKey", "m", detail={"status": "404"}), 3),
        (Refused("NoSuchFile", "m"), 3),
        (Refused("InvalidCredentials", "m", detail={"status": "401"}), 4),
        (Refused("AccessDenied", "m", detail={"status": "403"}), 4),
        (Refused("NoKeys", "m"), 4),
        (Unavailable("NoQuorum", "m", detail={"status": "503"}), 5),
        (OutcomeUnknown("OutcomeUnknown", "m"), 6),
        (OutcomeUnknown("NoSuchBucket", "m", detail={"status": "404"}), 6),
        (Corrupt("BadDigest", "m"), 7),
        (FileNotFoundError(errno.ENOENT, "m"), 3),
        (PermissionError(errno.EACCES, "m"), 1),
    ],
)
def test_each_kind_of_error_has_its_exit_code(
    error: TrilithError | OSError, code: int, capsys: pytest.CaptureFixture[str]
) -> None:
    assert exit_code(error) == code

    @exit_on_error()
    def failing() -> None:
        raise error

    with pytest.raises(SystemExit) as ended:
        failing()
    assert ended.value.code == code
    printed = capsys.readouterr()
    assert printed.out == ""
    assert printed.err.startswith("trilith: ")
    assert printed.err.count("\n") == 1


def test_json_output_includes_the_error(capsys: pytest.CaptureFixture[str]) -> None:
    @click.command()
    @json_option
    @exit_on_error()
    def failing(*, as_json: bool) -> None:
        raise Refused("NoSuchKey", "no key\n'x'", detail={"status": "404", "request_id": "r1"})

    with pytest.raises(SystemExit):
        failing(["--json"])
    printed = capsys.readouterr()
    assert json.loads(printed.out) == {
        "error": {"kind": "refused", "code": "NoSuchKey", "message": "no key\n'x'", "request_id": "r1"}
    }
    assert printed.err == "trilith: NoSuchKey: no key\\n'x' (request r1)\n"


def test_ctrl_c_and_usage_errors_have_their_own_exit_codes() -> None:
    @exit_on_error()
    def interrupted() -> None:
        raise KeyboardInterrupt

    @exit_on_error()
    def wrong() -> None:
        raise click.UsageError("no")

    with pytest.raises(SystemExit) as ended:
        interrupted()
    assert ended.value.code == CommandExit.INTERRUPTED
    with pytest.raises(click.UsageError):
        wrong()


@pytest.mark.parametrize("kind", [KeyboardInterrupt, click.Abort])
def test_an_interrupt_is_unwrapped_from_nurseries_and_other_groups_are_not(kind: type[BaseException]) -> None:
    def group(*leaves: BaseException) -> BaseExceptionGroup[BaseException]:
        return BaseExceptionGroup("outer", [BaseExceptionGroup("inner", [kind(), *leaves])])

    with pytest.raises(kind) as raised, unwrap_interrupt():
        raise group()
    assert type(raised.value) is kind
    with pytest.raises(BaseExceptionGroup), unwrap_interrupt():
        raise group(OSError())


@pytest.mark.probe
def test_a_closed_pipe_ends_the_command_without_a_message() -> None:
    program = (
        "from api.client.terminal import exit_on_error\n"
        "import click\n"
        "def body():\n"
        "    while True: click.echo('x' * 4096)\n"
        "exit_on_error()(body)()\n"
    )
    with subprocess.Popen(
        [sys.executable, "-P", "-c", program], stdout=subprocess.PIPE, stderr=subprocess.PIPE
    ) as process:
        assert process.stdout is not None
        assert process.stderr is not None
        process.stdout.read(10)
        process.stdout.close()
        assert process.stderr.read() == b""
    assert process.returncode == CommandExit.BROKEN_PIPE


@given(st.text())
def test_all_names_are_shown_on_one_line(text: str) -> None:
    assert escape_for_terminal(text).isprintable()
    if text.isprintable():
        assert escape_for_terminal(text) == text


def test_control_characters_are_escaped() -> None:
    assert escape_for_terminal("a\nb\x1b[2J\u202eé😀") == "a\\nb\\x1b[2J\\u202eé😀"


def test_json_output_is_utf8_in_every_locale(monkeypatch: pytest.MonkeyPatch) -> None:
    raw = io.BytesIO()
    monkeypatch.setattr(sys, "stdout", io.TextIOWrapper(raw, "latin-1"))
    print_json({"key": "é😀\n"})
    sys.stdout.flush()
    assert json.loads(raw.getvalue().decode("utf-8")) == {"key": "é😀\n"}


def test_a_message_that_cannot_be_written_is_ignored(monkeypatch: pytest.MonkeyPatch) -> None:
    with io.TextIOWrapper(io.FileIO("/dev/full", "w"), write_through=True) as full:
        monkeypatch.setattr(sys, "stderr", full)
        print_message("message")


@pytest.mark.parametrize(("in_bytes", "figure"), [(True, "12.3/? kB"), (False, "12,345")])
def test_progress_has_a_unit_only_if_it_counts_bytes(
    monkeypatch: pytest.MonkeyPatch, in_bytes: bool, figure: str
) -> None:
    screen = io.StringIO()
    monkeypatch.setattr(screen, "isatty", lambda: True)
    monkeypatch.setattr(sys, "stderr", screen)
    monkeypatch.setenv("TERM", "xterm")
    with progress_meter(in_bytes=in_bytes) as bar:
        bar.start("chunks", None)
        bar.add(12_345)
    assert figure in screen.getvalue()
    assert ("B" in screen.getvalue()) is in_bytes


def test_progress_is_shown_only_on_a_terminal(monkeypatch: pytest.MonkeyPatch) -> None:
    pipe = io.StringIO()
    monkeypatch.setattr(sys, "stderr", pipe)
    with progress_meter() as quiet:
        quiet.start("name", 10)
        quiet.add(10)
    assert pipe.getvalue() == ""
    controller, terminal = os.openpty()
    with open(terminal, "w") as stderr, open(controller, "rb", buffering=0) as screen:
        monkeypatch.setattr(sys, "stderr", stderr)
        with progress_meter() as bar:
            bar.start("[/red]name", 10)  # a key is not interpreted as markup
            bar.add(10)
        stderr.flush()
        drawn = b""
        while b"[/red]name" not in drawn:  # it arrives in pieces
            assert select.select([screen], [], [], 10.0)[0], drawn
            drawn += screen.read(100_000)


@pytest.mark.parametrize(
    ("count", "text"),
    [
        (0, "0 B"),
        (1023, "1023 B"),
        (1536, "1.5 KiB"),
        (1024**2, "1.0 MiB"),
        (5 * 1024**3, "5.0 GiB"),
        (3 * 1024**5, "3.0 PiB"),
    ],
)
def test_sizes_are_printed_with_units(count: int, text: str) -> None:
    assert human_bytes(count) == text


def test_a_command_needs_no_code_of_its_own_to_report_an_error(tmp_path):
    done = CliRunner().invoke(main, ["openapi", "rest", "--dir", str(tmp_path)])
    assert isinstance(done.exception, SystemExit)
    assert done.stderr.startswith("trilith: ")


@pytest.mark.parametrize("count", [0, 1, 1000, 1001, 2500])
def test_a_long_json_list_is_printed_like_any_other(count, capsysbinary):
    entries = [{"name": f"[é\x1b\udcff{number}", "more": [[]]} for number in range(count)]
    print_json({"all": entries, "failed": []})
    expected = capsysbinary.readouterr().out
    JsonList(entries).print_as("all", {"failed": []})
    assert capsysbinary.readouterr().out == expected
