"""`trilith join` before it has a cluster, and the errors of its steps."""

from pathlib import Path

import pytest
from click.testing import CliRunner

from api.cli.main import main
from api.host.joining import join as module
from api.host.joining.join import _read_join_state, _retry_on_transient_error
from api.host.joining.protocol import JoinToken, encode_token
from cluster.config import FILE_NAME, Config, MemberConfig, dump
from cluster.errors import Refused, Unavailable
from cluster.exit_codes import CommandExit
from cluster.local.restored import JOINING_FILE

NOBODY = encode_token(JoinToken("127.0.0.1", 1, b"c" * 32, b"s" * 16, 0))


def test_an_interrupted_host_keeps_its_keys(tmp_path: Path) -> None:
    folder = tmp_path / "data"
    for given in ([NOBODY], ["-"]):
        done = CliRunner().invoke(main, ["join", *given, str(folder)], input=f"{NOBODY}\n")
        assert (done.exit_code, "NoInvitation" in done.output) == (CommandExit.UNAVAILABLE, True), done.output
    state = _read_join_state(folder)
    assert state == _read_join_state(folder)
    assert (folder / JOINING_FILE).stat().st_mode & 0o777 == 0o600
    assert folder.stat().st_mode & 0o777 == 0o700


@pytest.mark.parametrize(
    ("token", "file", "code"),
    [("trilith1.x", None, "BadToken"), (NOBODY, FILE_NAME, "ClusterExists"), (NOBODY, "cluster.key", "FolderNotEmpty")],
)
def test_a_host_joins_with_a_token_and_a_folder_without_other_keys(
    tmp_path: Path, token: str, file: str | None, code: str
) -> None:
    if file is not None:
        (tmp_path / file).touch()
    before = list(tmp_path.iterdir())
    done = CliRunner().invoke(main, ["join", token, str(tmp_path)])
    assert (done.exit_code, code in done.output) == (CommandExit.REFUSED, True), done.output
    assert list(tmp_path.iterdir()) == before


def test_a_cluster_on_one_machine_invites_nobody(tmp_path: Path) -> None:
    for listen, code in (("unix:run/m.sock", "OneMachine"), ("tcp:127.0.0.1:1", "OneMachine")):
        member = MemberConfig(name="meta-1", slot=1, incarnation="0", listen=listen, directory="m")
        (tmp_path / FILE_NAME).write_text(dump(Config(format=1, cluster_id="c", member=(member,))))
        done = CliRunner().invoke(main, ["host", "add", "--dir", str(tmp_path)])
        assert (done.exit_code, code in done.output) == (CommandExit.REFUSED, True), done.output


def test_a_step_is_repeated_while_its_error_may_pass(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "_RETRY_S", 0.0)
    errors = [Unavailable("NoQuorum", "a"), Refused("CostsQuorum", "b"), Refused("BadAddress", "c")]

    def step() -> None:
        raise errors.pop(0)

    with pytest.raises(Refused, match="c"):
        _retry_on_transient_error(step)
    errors = [Unavailable("NoQuorum", "a")]
    monkeypatch.setattr(module, "RETRY_TIMEOUT_S", -1.0)
    with pytest.raises(Unavailable, match="a"):
        _retry_on_transient_error(step)
