"""Certificates of nodes on the command line."""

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
    done = CliRunner().invoke(main, ["node", "cert", *arguments, "--dir", str(tmp_path)])
    file = tmp_path / "tls" / f"{arguments[0]}.pem"
    if role is None:
        assert (done.exit_code, "UnknownNode" in done.output, file.exists()) == (1, True, False)
        return
    assert done.exit_code == 0, done.output
    assert peer_role(ssl.PEM_cert_to_DER_cert(file.read_text())) == role
