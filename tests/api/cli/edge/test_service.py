"""`trilith service --edge`."""

from click.testing import CliRunner

from api.cli.main import main


def test_the_unit_of_an_edge_has_its_checked_options_and_no_token(tmp_path):
    def service(options):
        return CliRunner().invoke(main, ["service", str(tmp_path), "--edge", options])

    assert "NoEdgeToken" in service("").stderr
    (tmp_path / "token").write_text("secret")
    unit = service("--port 443 --size '1 GiB'").stdout
    assert f' edge run {tmp_path} --port 443 --size "1 GiB"\n' in unit
    assert ("AmbientCapabilities=CAP_NET_BIND_SERVICE\n" in unit, "secret" in unit) == (True, False)
    assert "AmbientCapabilities=\n" in service("").stdout
    wrong = ("--prot 1", "--size", "'", "--token-file README.md", "--origin 'a\nUser=root'")
    assert {service(options).exit_code for options in wrong} == {2}
