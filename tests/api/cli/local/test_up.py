"""Certificates of nodes on the command line, and what a refused first start leaves behind."""

import os
import ssl
from pathlib import Path

import pytest
from click.testing import CliRunner

from api.cli.main import main
from cluster.config import FILE_NAME, Config, MemberConfig, dump
from cluster.identity import peer_role


@pytest.mark.parametrize(
    ("arguments", "role"), [(["meta-1"], "metaraft"), (["chunk-9"], None), (["chunk-9", "--new"], "chunkd")]
)
def test_a_certificate_has_the_role_of_its_node(tmp_path: Path, arguments: list[str], role: str | None) -> None:
    member = MemberConfig(name="meta-1", slot=1, incarnation="00" * 16, listen="tcp:127.0.0.1:7000", directory="m")
    (tmp_path / FILE_NAME).write_text(dump(Config(format=1, cluster_id="c", member=(member,))))
    done = CliRunner().invoke(main, ["process", "cert", *arguments, "--dir", str(tmp_path)])
    file = tmp_path / "tls" / f"{arguments[0]}.pem"
    if role is None:
        assert (done.exit_code, "UnknownNode" in done.output, file.exists()) == (1, True, False)
        return
    assert done.exit_code == 0, done.output
    assert peer_role(ssl.PEM_cert_to_DER_cert(file.read_text())) == role


@pytest.mark.parametrize("exists", [False, True])
@pytest.mark.parametrize(
    "line",
    [
        "init {} --address 127.0.0.1",
        "up {} --address 127.0.0.1",
        "up {} --copies 5",
        f"up {{}} --public-url https://localhost --tls-cert {__file__} --tls-key {__file__}",
        pytest.param("up {} --address 127.0.0.1 --detach", marks=pytest.mark.probe),
        f"backup restore {os.devnull} {{}}",
    ],
)
def test_a_refused_creation_leaves_no_folder_or_file(tmp_path: Path, line: str, exists: bool) -> None:
    folder = tmp_path / "new" / "data"
    if exists:
        folder.mkdir(parents=True)
    done = CliRunner().invoke(main, line.format(folder).split())
    assert done.exit_code in (1, 7), done.output
    assert sorted(tmp_path.rglob("*")) == [folder.parent, folder] * exists
