"""A changed setting leaves the comments of `cluster.toml` in place, however the file is written."""

import re
import tomllib
from itertools import product

import pytest

from cluster.config import FILE_NAME, load
from cluster.limits import RENAMED_SETTINGS
from cluster.local.settings import change_settings, use_public_certificate
from cluster.local.toml_text import edit_toml_text

TOP = '# 1\nformat = 1 # 2\ncluster_id = "c"\n'
MEMBER = '\n# 3\n\n# 4\n[[member]] # 5\nname = "m"\nslot = 1\nincarnation = ""\nlisten = "unix:m"\ndirectory = "m"\n'
FORMS = {
    "plain": '[s3] # 6\n# 7\ndomains = ["a", "b"] # 8\nsigv2 = false\n# 9\n',
    "quoted": "  [ \"s3\" ] # 6\n\t'domains'=['a', 'b'] # 8\n\t\"sigv2\"=false\n",
    "lines": '[s3]\ndomains = [ # 6\n  "a", # 7\n  # 9\n\n  "b" # 10\n  # 11\n] # 8\nsigv2 = false\n',
    "leading commas": '[s3]\ndomains = [ "a" # 6\n  # 9\n  , "b" # 7\n  , # 10\n] # 8\nsigv2 = false\n',
    "inline": '# 6\ns3 = { domains = ["a", "b"], sigv2 = false } # 7\n',
    "inline with lines": 's3 = {sigv2 = false, domains = [\n"a", # 6\n"b"]} # 7\n',
    "dotted": '# 6\ns3.domains = ["a", "b"] # 8\nrun = "r" # 7\n# 9\n"s3" . sigv2 = false\n',
    "one dotted": "# 6\ns3.sigv2 = false\n# 7\n",
    "empty": "oidc = [] # 7\n[s3] # 6\n",
    "in a string": 'run = """\n[s3]\ndomains = 1\n\n# 6"""\n',
}


def changed(folder, text, values):
    (file := folder / FILE_NAME).write_text(text)
    assert change_settings(load(file), values, write=True) == load(file)
    return file.read_text()


def comments(text):
    return sorted(re.findall(r"# \d+", text))


@pytest.mark.slow
@pytest.mark.parametrize("form", FORMS)
def test_every_form_takes_every_change_and_keeps_its_comments(form):
    text = TOP + FORMS[form] + MEMBER
    assert edit_toml_text(text, tomllib.loads(text)) == text
    others = [{}, {"sigv2": True}, {"region": "r", "public_url": "\x1b"}]
    for domains, other in product([None, [], ["c"], ["b", "a"], ["a", "c", "b"]], others):
        wanted = tomllib.loads(text) | {"copies": 2, "s3": other | ({} if domains is None else {"domains": domains})}
        after = edit_toml_text(text, wanted)
        assert {"s3": {}} | tomllib.loads(after) == wanted
        assert MEMBER in after
        assert domains is None or comments(after) == comments(text)


def test_the_comments_in_a_list_stay_with_their_values(tmp_path):
    before = '[s3]\ndomains = [\n  "a",  # old\n  # ours\n  "b",\n  "c",  # theirs\n]  # all\n'
    after = '[s3]\ndomains = [\n  # "a",  # old\n  "c",  # theirs\n  "d",\n  # ours\n  "b",\n]  # all\n'
    assert changed(tmp_path, TOP + before + MEMBER, {"s3.domains": ["c", "d", "b"]}) == TOP + after + MEMBER


def test_the_comments_of_issuers_stay_with_them(tmp_path):
    a, b, c = (f'\n# {name}\n[[oidc]]\nissuer = "https://{name}"\naudiences = ["x"] # of {name}\n' for name in "abc")
    wanted = [{"issuer": f"https://{name}", "audiences": ["y"]} for name in "ca"]
    assert changed(tmp_path, TOP + a + b + c + MEMBER, {"oidc": wanted}) == TOP + (c + a).replace('"x"', '"y"') + MEMBER
    assert changed(tmp_path, TOP + a + MEMBER, {"oidc": []}) == TOP + MEMBER


def test_a_setting_under_its_previous_name_is_changed_and_removed(tmp_path):
    previous, present = next(iter(RENAMED_SETTINGS["timings"].items()))
    text = f"{TOP}{MEMBER}[timings]\n{previous} = 600 # ours\n"
    assert changed(tmp_path, text, {f"timings.{present}": 700}) == text.replace("600", "700")
    assert changed(tmp_path, text, {f"timings.{present}": None}) == f"{TOP}{MEMBER}[timings]\n"


@pytest.mark.parametrize("newline", ["\n", "\r\n"])
@pytest.mark.parametrize(
    ("mark", "encoding"), [("", "utf-8"), ("\ufeff", "utf-8"), ("\ufeff", "utf-16-le"), ("\ufeff", "utf-16-be")]
)
def test_a_changed_file_is_utf_8_and_keeps_its_line_ends(tmp_path, newline, mark, encoding):
    text = f'{mark}{TOP}{MEMBER}[s3]\ndomains = [\n  # 6\n  "a",  # 7\n]\nsigv2 = false # å\u2028['
    (file := tmp_path / FILE_NAME).write_text(text, encoding, newline=newline)
    change_settings(load(file), {"s3.domains": ["a", "b"], "s3.region": "r", "audit.enabled": False}, write=True)
    wanted = text.replace("# 7", '# 7\n  "b",') + '\nregion = "r"\n\n[audit]\nenabled = false\n'
    assert file.read_bytes() == wanted.removeprefix(mark).replace("\n", newline).encode()


def test_only_processes_with_a_certificate_get_the_shared_one(tmp_path):
    text = f'{TOP}api = [\n  {{name = "a", "tls_cert" = "own"}},  # 6\n  {{name = "b", tls_cert = ""}},\n]\n{MEMBER}'
    (file := tmp_path / FILE_NAME).write_text(text)
    use_public_certificate(load(file))
    assert file.read_text() == text.replace("own", "tls/public.pem")
