"""Runs the terminal sessions of the manual as they are printed.

In a code block, a line that begins with a prompt (`$ ` or `host1$ `) is a command. It may continue after a backslash,
or with a here-document that ends in `EOF`. The lines up to the next prompt are its output. There, `...` stands for
any text in a line, and a line with only `...` for any number of lines. Times and the names of members may differ.

* A command must succeed, unless the page shows some of its output.
* `trilith status` is repeated until it prints what the page shows, as a reader would wait for it.
* A command that serves until Ctrl-C runs in the background, until the next such command or the end of the test.
"""

import os
import re
import subprocess
import sys
import tempfile
from collections.abc import Mapping, Sequence
from contextlib import ExitStack
from pathlib import Path
from typing import NamedTuple

from chaos.harness.local_cluster import NO_USER_STATE_ENV, LocalCluster
from tests.polling import TIMEOUT_S, block_until

ROOT = Path(__file__).parents[2]

_COMMAND_TIMEOUT_S = 5 * TIMEOUT_S
_STEP = re.compile(r"^(\w*)\$ ((?:.*\\\n)*(?:.*<< ?'?EOF\b(?:.*\n)*?EOF|.*))\n((?:(?!\w*\$ |```).*\n)*)", re.MULTILINE)
_VARYING = re.compile(r"\d{4}-\d\d-\d\d[T ]\d\d:[\d:.]+(?:Z| UTC)|meta-\d")
_REPEATED = re.compile(r"trilith status\b")
_SERVING = re.compile(r"trilith (server|up|edge run)\b(?!.*--(plan|detach|help))", re.DOTALL)


class Step(NamedTuple):
    host: str
    command: str
    shown: str


def steps(page: str, *headings: str) -> list[Step]:
    """The commands of a page, such as `docs/tour.md`, or only those directly below these headings."""
    text = (ROOT / page).read_text("utf-8")
    sections = {part.partition("\n")[0]: part for part in re.split(r"^##+ ", text, flags=re.MULTILINE)}
    found = [Step(*step) for part in [sections[name] for name in headings] or [text] for step in _STEP.findall(part)]
    assert found, f"{page} has no commands"
    return found


def is_as_shown(printed: str, shown: str) -> bool:
    printed_lines, shown_lines = (
        [line.rstrip() for line in _VARYING.sub("VARYING", text).strip().splitlines()] for text in (printed, shown)
    )
    pattern = "".join(
        r"(?:.*\n)*" if line.strip() == "..." else ".*".join(map(re.escape, line.split("..."))) + "\n"
        for line in shown_lines
    )
    return re.fullmatch(pattern, "".join(f"{line}\n" for line in printed_lines)) is not None


class Terminal(ExitStack):
    """A shell in `folder`, which is also its home. Variables last from one command to the next.

    `replace` maps a text of the page, such as a path or an address, to what the test has instead. `enter` is a command
    that runs the shell in a namespace. `programs` are folders for the end of PATH.
    """

    def __init__(
        self,
        folder: Path,
        replace: Mapping[str, object] | None = None,
        *,
        env: Mapping[str, str] | None = None,
        enter: Sequence[str] = (),
        programs: Sequence[Path] = (),
    ) -> None:
        super().__init__()
        self.replace = dict(replace or {})
        self._outputs = Path(self.enter_context(tempfile.TemporaryDirectory()))
        folder.mkdir(parents=True, exist_ok=True)
        path = ":".join(map(str, [Path(sys.executable).parent, os.environ["PATH"], *programs]))
        variables = {"PATH": path, "HOME": str(folder), "AWS_EC2_METADATA_DISABLED": "true"} | NO_USER_STATE_ENV
        self._shell = subprocess.Popen(
            [*enter, "bash"], env=variables | dict(env or {}), stdin=subprocess.PIPE, text=True, bufsize=1
        )
        self.callback(self._shell.communicate, timeout=TIMEOUT_S)
        self.callback(self.stop_server)
        self.run('cd "$HOME"')

    def follow(self, page: str, *headings: str) -> None:
        """Run the commands of a page, or of some of its sections, and compare their output."""
        for step in steps(page, *headings):
            self.type(step)

    def type(self, step: Step) -> None:
        """Run one command of a page, and compare its output. With several hosts: `terminals[step.host].type(step)`."""
        command, shown = self.replaced(step.command), self.replaced(step.shown)
        if _SERVING.search(command):
            self.stop_server()
            self.run(f"{command} > {self._outputs}/server 2>&1 & SERVER_PID=$!")
            log = self._outputs / "server"
            block_until(log.read_text, lambda printed: is_as_shown(printed, f"{shown}...\n"), retried=(OSError,))
        elif _REPEATED.search(command):
            block_until(
                lambda: self.run(command)[1], lambda printed: is_as_shown(printed, shown), timeout_s=_COMMAND_TIMEOUT_S
            )
        else:
            code, printed = self.run(command)
            assert is_as_shown(printed, shown), f"$ {command}\n{printed}"
            assert code == 0 or shown.strip(". \n"), f"$ {command}\n{printed}exit code {code}"

    def run(self, command: str) -> tuple[int, str]:
        """Run any command, and return its exit code and its output."""
        printed, code = self._outputs / "printed", self._outputs / "code"
        printed.unlink(missing_ok=True)
        code.write_text("")
        self._shell.stdin.write(f"{{ {command}\n}} < /dev/null > {printed} 2>&1; echo $? > {code}\n")
        block_until(lambda: code.read_text() or self._shell.poll() is not None, timeout_s=_COMMAND_TIMEOUT_S)
        assert code.read_text(), f"the shell has exited at: {command}"
        return int(code.read_text()), printed.read_text("utf-8")

    def stop_server(self) -> None:
        self.run('[ -z "$SERVER_PID" ] || { kill $SERVER_PID; wait $SERVER_PID; }; SERVER_PID=')
        (self._outputs / "server").unlink(missing_ok=True)

    def replaced(self, text: str) -> str:
        if not self.replace:
            return text
        longest_first = sorted(self.replace, key=len, reverse=True)
        return re.sub("|".join(map(re.escape, longest_first)), lambda found: str(self.replace[found[0]]), text)


def addresses_of(cluster: LocalCluster) -> dict[str, str]:
    """The replacements for a page that uses the default ports."""
    return {
        "http://127.0.0.1:9000": cluster.access().endpoint,
        "http://127.0.0.1:9001": cluster.access(operator=True).endpoint,
    }
