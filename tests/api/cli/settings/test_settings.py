"""`trilith settings` on a cluster of one machine, which needs no running process for it."""

import pytest
from click.testing import CliRunner

from api.cli.main import main
from cluster.config import FILE_NAME, dump, load
from tests.chunkd.daemon import make_config

COMMENTED = '\n[s3]\n# our names\ndomains = ["a.example"]\nsigv2 = false  # old clients\n'


@pytest.fixture
def file(tmp_path):
    (tmp_path / FILE_NAME).write_text(dump(make_config(tmp_path)) + COMMENTED)
    return tmp_path / FILE_NAME


def run(file, *arguments):
    return CliRunner().invoke(main, ["settings", *arguments, "--dir", str(file.parent)])


@pytest.mark.parametrize(
    ("assignment", "listed"),
    [
        ("s3.region=eu-west-1", 's3.region = "eu-west-1"'),
        ("s3.region=2024", 's3.region = "2024"'),
        ("s3.domains=b.example, c.example", 's3.domains = ["b.example", "c.example"]'),
        ('s3.trusted_proxies=["10.0.0.0/8"]', 's3.trusted_proxies = ["10.0.0.0/8"]'),
        ("s3.websites=", "s3.websites = []"),
        ("audit.enabled=false", "audit.enabled = false"),
        ("audit.webhook=https://me:secret@log.example/in", 'audit.webhook = "https://me:[hidden]@log.example/in"'),
        ("coded=4+2", 'coded = "4+2"'),
        ("copies=2", "copies = 2"),
        ("timings.trash_s=60", "timings.trash_s = 60.0"),
        (
            'oidc=[{issuer="https://id.example", audiences=["a"]}]',
            'oidc = [{issuer = "https://id.example", audiences = ["a"]}]',
        ),
    ],
)
def test_a_setting_is_set_listed_and_removed_and_other_lines_keep_their_comments(file, assignment, listed):
    assert run(file, "set", assignment).exit_code == 0
    assert listed in run(file, "list").stdout.splitlines()
    key = assignment.partition("=")[0]
    assert run(file, "remove", key).exit_code == 0
    assert f"{key} =" not in run(file, "list").stdout
    assert "# our names\n" in file.read_text()
    assert "sigv2 = false  # old clients\n" in file.read_text()


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        (["region=x"], "did you mean s3.region?"),
        (["cluster_id=x"], "no shared setting"),
        (["s3.region"], "is not KEY=VALUE"),
        (["copies=2", "s3.region=No Region"], "s3.region is 'No Region'"),
        (["copies=many"], "copies"),
        (["oidc=x"], "oidc"),
        ([], "give KEY=VALUE or --file"),
    ],
)
def test_a_bad_setting_changes_nothing(file, arguments, message):
    before, result = file.read_text(), run(file, "set", *arguments)
    assert result.exit_code != 0
    assert message in result.stderr
    assert file.read_text() == before


def test_a_file_replaces_whole_sections(file):
    new = file.with_name("new.toml")
    new.write_text('[s3]\nregion = "eu-1"\n[[oidc]]\nissuer = "https://id.example"\naudiences = ["a"]\n')
    assert run(file, "set", "--file", str(new)).exit_code == 0
    config = load(file)
    assert (config.s3.region, config.s3.sigv2, config.oidc[0].audiences) == ("eu-1", True, ("a",))


def test_a_value_of_several_lines_is_replaced_and_the_comments_stay(file):
    file.write_text(file.read_text().replace('["a.example"]', '[\n  "a.example",\n]'))
    assert run(file, "set", "s3.domains=b.example").exit_code == 0
    assert (load(file).s3.domains, load(file).s3.sigv2) == (("b.example",), False)
    assert file.read_text().endswith(COMMENTED.replace('["a.example"]', '[\n  "b.example",\n]'))


def test_the_common_settings_are_listed_with_their_meanings(file):
    lines = run(file, "list", "--explain").stdout.splitlines()
    assert lines[lines.index("compress = false") - 1] == "# Compression: turns on compression for new buckets"
    assert not any(line.startswith("limits.frame_bytes_max") for line in lines)


def test_a_capital_m_is_refused_but_a_stored_one_can_be_corrected(file):
    file.write_text(before := dump(make_config(file.parent)))
    refused = run(file, "set", "timings.upload_abandoned_s=1M")
    assert (refused.exit_code, file.read_text()) == (1, before)
    assert "may mean minutes or months" in refused.stderr
    assert run(file, "set", "timings.upload_abandoned_s=9m").exit_code == 0
    file.write_text(file.read_text().replace('"9m"', '"9M"'))
    assert run(file, "set", "s3.region=north").exit_code == 0
    assert load(file).ambiguous_durations == (("timings.upload_abandoned_s", "9M"),)
    assert run(file, "set", "timings.upload_abandoned_s=270d").exit_code == 0
    assert load(file).ambiguous_durations == ()
