"""Certificates of nodes on the command line."""

import ssl
from pathlib import Path

import pytest
from click.testing import CliRunner

from api.cli.local.up import new_shape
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


@pytest.mark.parametrize(
    ("options", "address"),
    [
        ({}, None),
        ({"listen": "127.0.0.1"}, None),
        ({"listen": "0.0.0.0"}, None),
        ({"listen": "10.0.0.1", "insecure_listen": True}, None),
        ({"listen": "10.0.0.1", "transport": "unix"}, None),
        ({"listen": "10.0.0.1"}, "10.0.0.1"),
        ({"listen": "10.0.0.1", "transport": "tcp", "members": "5", "chunkds": 2}, "10.0.0.1"),
    ],
)
def test_an_address_of_this_host_makes_a_cluster_that_others_can_join(
    options: dict[str, object], address: str | None
) -> None:
    given = dict.fromkeys(("members", "chunkds", "apis", "transport", "port", "admin_port", "listen"))
    options = dict(options)
    found = new_shape(given | {"insecure_listen": False, "former_listen": options.pop("listen", None)} | options)
    if address is None:
        assert not found.address
        return
    assert (found.address, found.transport, found.listen) == (address, "tcp", "127.0.0.1")
    assert (found.members, found.chunkds) == (int(str(options.get("members", 3))), options.get("chunkds", 1))
