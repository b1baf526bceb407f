"""A terminal that runs the commands of the manual (see `tests.manual`), and compares their output.

In the output that a page shows, `...` stands for any text in a line, and a line with only `...` for any number of
lines. Times and the names of members may differ.

* A command must succeed, unless the page shows some of its output. A question is answered with yes.
* `trilith status` is repeated until it prints what the page shows, as a reader would wait for it. With `--watch`, it
  is stopped when the state is `ok`.
* A command that serves until Ctrl-C runs in the background, until the next such command or the end of the test.
"""

import os
import re
import shlex
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path

from chaos.harness.local_cluster import NO_USER_STATE_ENV, LocalCluster
from cluster.local.create import ClusterOptions
from tests.clients.environments import environment
from tests.long_timeouts import init_cluster
from tests.manual import Step, replaced, steps, typed
from tests.polling import TIMEOUT_S, block_until

_COMMAND_TIMEOUT_S = 5 * TIMEOUT_S
_VARYING = re.compile(r"\d{4}-\d\d-\d\d[T ]\d\d:[\d:.]+(?:Z| UTC)|meta-\d")
_REPEATED = re.compile(r"trilith status\b")
_SERVING = re.compile(r"trilith (server|up|edge run)\b(?!.*--(plan|detach|help))|docker compose up$", re.DOTALL)
_READY = re.compile(r'Trilith is ready|"event": "ready".*"role": "edge"')
_QUESTION = "Continue? [y/N]: "


def is_as_shown(printed: str, shown: str) -> bool:
    printed_lines, shown_lines = (
        [line.rstrip() for line in _VARYING.sub("VARYING", text).strip().splitlines()] for text in (printed, shown)
    )
    pattern = "".join(
        r"(?:.*\n)*" if line.strip() == "..." else ".*".join(map(re.escape, re.split(r"\.{3,}", line))) + "\n"
        for line in shown_lines
    )
    return re.fullmatch(pattern, "".join(f"{line}\n" for line in printed_lines)) is not None


class Terminal(ExitStack):
    """A shell in `folder`, which is also its home. Variables last from one command to the next.

    `replace` maps a text of the page, such as a path or an address, to what the test has instead. `enter` is a command
    that runs the shell in a namespace. `programs` are folders to add to PATH. `answer` is the input
    of each command.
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
        self.answer = "y"
        self._outputs = Path(self.enter_context(tempfile.TemporaryDirectory()))
        folder.mkdir(parents=True, exist_ok=True)
        path = ":".join(map(str, [Path(sys.executable).parent, *programs, os.environ["PATH"]]))
        variables = {"PATH": path, "HOME": str(folder), "AWS_EC2_METADATA_DISABLED": "true"} | NO_USER_STATE_ENV
        self._shell = subprocess.Popen(
            [*enter, "bash"], env=variables | dict(env or {}), stdin=subprocess.PIPE, text=True, bufsize=1
        )
        self.callback(self._shell.communicate, timeout=TIMEOUT_S)
        self.callback(self.stop_server)
        self.run('cd "$HOME"')

    def follow(self, page: str, *places: str) -> None:
        """Run the commands of a page, or of some places on it, and compare their output."""
        for step in steps(page, *places):
            self.type(step)

    def prepare(self, *commands: str) -> str:
        """Run commands that a page assumes or that check its result. Returns the output of the last."""
        return [self.type(Step(command)) for command in commands][-1]

    def type(self, step: Step) -> str:
        """Run one command of a page, and compare and return its output."""
        command, shown = typed(step.command, self.replace), replaced(step.shown, self.replace)
        shows_text = bool(shown.strip(". \n"))

        def is_right(result: tuple[int, str]) -> bool:
            return is_as_shown(result[1], shown) and (result[0] == 0 or shows_text)

        if _SERVING.search(step.command):
            self.stop_server()
            is_ready = (lambda printed: is_as_shown(printed, f"{shown}...\n")) if shows_text else _READY.search
            return self._start(command, "SERVER_PID", is_ready)
        if "--watch" in command:
            printed = self._start(command, "WATCH_PID", lambda printed: "  ok  " in printed)
            self.run("kill $WATCH_PID")
            return printed
        if _REPEATED.search(command):
            return block_until(lambda: self.run(command), is_right, timeout_s=_COMMAND_TIMEOUT_S)[1]
        code, printed = self.run(command)
        assert is_right((code, printed)), f"$ {command}\n{printed}exit code {code}"
        return printed

    def log_in(self, step: Step, access_key: str, secret_key: str) -> None:
        """Run a `trilith login`. Variables replace its prompts, which need a real terminal."""
        self.prepare(f"export AWS_ACCESS_KEY_ID={access_key} AWS_SECRET_ACCESS_KEY={secret_key}")
        self.type(step)
        self.prepare("unset AWS_ACCESS_KEY_ID AWS_SECRET_ACCESS_KEY")

    def _start(self, command: str, variable: str, is_enough: Callable[[str], object]) -> str:
        """Start a command in the background, and wait for its output. `variable` gets its pid."""
        (log := self._outputs / variable).write_text("")
        self.run(f"{command} > {log} 2>&1 & {variable}=$!")
        return block_until(log.read_text, is_enough, timeout_s=_COMMAND_TIMEOUT_S)

    def run(self, command: str) -> tuple[int, str]:
        """Run any command, and return its exit code and its output."""
        printed, code = self._outputs / "printed", self._outputs / "code"
        printed.unlink(missing_ok=True)
        code.write_text("")
        self._shell.stdin.write(f"{{ {command}\n}} <<< {shlex.quote(self.answer)} > {printed} 2>&1; echo $? > {code}\n")
        block_until(lambda: code.read_text() or self._shell.poll() is not None, timeout_s=_COMMAND_TIMEOUT_S)
        assert code.read_text(), f"the shell has exited at: {command}"
        return int(code.read_text()), printed.read_text("utf-8").replace(_QUESTION, f"{_QUESTION}y\n")

    def stop_server(self) -> None:
        self.run('[ -z "$SERVER_PID" ] || { kill $SERVER_PID; wait $SERVER_PID; }; SERVER_PID=')


def addresses_of(cluster: LocalCluster) -> dict[str, str]:
    """The replacements for a page that uses the default ports."""
    return {
        "http://127.0.0.1:9000": cluster.access().endpoint,
        "http://127.0.0.1:9001": cluster.access(operator=True).endpoint,
    }


@contextmanager
def on_cluster(folder: Path, options: ClusterOptions | None = None) -> Iterator[Terminal]:
    """A terminal on the host of a new cluster in `folder/data`. It has the AWS CLI, with the root key."""
    folder.mkdir()
    with LocalCluster(init_cluster(folder / "data", options or ClusterOptions())) as cluster:
        access = cluster.access()
        replace = addresses_of(cluster) | {"localhost:9000": f"localhost:{access.endpoint.rpartition(':')[2]}"}
        variables = {"AWS_ACCESS_KEY_ID": access.access_key, "AWS_SECRET_ACCESS_KEY": access.secret_key}
        variables |= {"AWS_ENDPOINT_URL": access.endpoint, "AWS_DEFAULT_REGION": "us-east-1"}
        variables |= {"TRILITH_DIR": str(cluster.folder), "MC_UPDATE": "off"}
        with Terminal(folder, replace, env=variables, programs=[environment("aws").parent]) as terminal:
            yield terminal


def printed_key(printed: str) -> list[str]:
    """The access key and the secret key in the output of `trilith user add`."""
    return re.findall(r"(?i)(?:access|secret)[ _]key\W+(\S+)", printed)[:2]
