"""A typed value that a person has probably meant otherwise is refused, or gets a warning."""

import click
import pytest

from api.cli.options import DurationType
from api.cli.times import parse_time
from api.core.operations.inventory.configuration import check_configuration
from api.operator.declarations.file.reading import read_declaration
from api.operator.declarations.inventories import _inventory_rule_to_s3
from api.operator.declarations.schema import InventoryRule
from api.operator.declarations.units import parse_duration_s
from cluster.errors import Refused


@pytest.fixture
def read(tmp_path, capsys):
    def warnings(text):
        (file := tmp_path / "site.toml").write_text(text)
        read_declaration(str(file))
        return capsys.readouterr().err

    return warnings


@pytest.mark.parametrize(
    "text",
    ["${SHOP}", "${SHOP:-x}", "$SHOP_SECRET", "$(cat s)", "{{ .Values.s }}", "%SHOP%", "env:S", "/run/secrets/s"],
)
def test_a_placeholder_does_not_become_a_secret(read, text):
    for field in ("key.shop.secret", "target.shop.password"):
        with pytest.raises(Refused, match="env = "):
            read(f'{field} = "{text}"')


@pytest.mark.parametrize(
    ("line", "warning"),
    [
        ('key.shop.secret = "$ecret{1}$(!"', ""),
        ('bucket.b.policy = "${aws:username} ${account} ${*}"', ""),
        ('bucket.b.policy = "${BUCKET}"', "not expanded"),
        ('bucket.b.quota = "10GiB"', ""),
        ('bucket.b.quota = "10GB"', "10,737,418,240 bytes"),
        ("bucket.b.quota = 10", "means bytes"),
        ('target.t.bandwidth = "100Mb"', "not bits"),
        ('bucket.b.lifecycle = [{prefix = "logs/"}]', ""),
        ('bucket.b.lifecycle = [{prefix = "/logs/"}]', "begin with '/'"),
        ('bucket.b.replication = [{target = "t", prefix = "b/logs/"}]', "begin with 'b/'"),
        ('bucket.b.notification = [{target = "t", suffix = "*.jpg"}]', "not a wildcard"),
        ('user.u.rights = {"b/ann/" = ["read"], c = ["read"]}', ""),
        ('user.u.rights = {"b/*" = ["read"]}', "not a wildcard"),
    ],
)
def test_a_doubtful_value_gets_a_warning(read, line, warning):
    said = read(line)
    assert warning in said if warning else not said


def test_a_capital_m_is_neither_minutes_nor_months():
    for parse in (parse_duration_s, DurationType(), lambda text: parse_time(f"{text} ago", 1e9)):
        assert parse("6m")
        with pytest.raises((Refused, click.BadParameter), match="minutes or months"):
            parse("6M")


def test_no_report_gets_keys_that_s3_cannot_reach():
    given = _inventory_rule_to_s3(InventoryRule("all", "bucket//reports"))
    check_configuration(given, "all", like_minio=False)
    with pytest.raises(Refused, match="slash"):
        check_configuration(given, "all", like_minio=True)
