"""Names, comments, messages and the manual use the standard words of the field. Only released names are exempt."""

import re
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parent.parent

REPLACED = {
    r"mend(s|ed|ing)?": "repair for data, fix for code",
    r"rights": "permissions",
    r"withdr[ae]w[a-z]*": "revoke",
    r"room[sy]?": "free space, capacity",
    r"(?<!certificate )authorit(y|ies)": "CA, authorization state",
    r"former(ly)?": "previous",
    r"further": "additional, other",
    r"anew": "again, recreate",
    r"(im)?patien(ce|t|tly)": "timeout",
    r"rehears[a-z]+": "dry run",
    r"sieve[sd]?": "filter",
    r"(?<![a-z]_)note(?=_[a-z])": "record",
    r"short[ _]chunks?|chunks? (is|are) short": "under-replicated",
    r"(?<!erasure[- ])(?<!-)coded (buckets?|chunks?|objects?)": "erasure-coded",
    r"(the|its|their) present [a-z]+": "current",
    r"(?<!there )(?<!there's )(is|are) no (folder|directory|file|number|list|table|text|url)": "is not a ...",
    r"let(s|ting)? go": "release",
    r"(?<=\s\()chosen(?=[):;,])": "nothing; write 'measured' if the value was measured",
}
"""Words that this project does not use, also as a part of a name, and what to write instead."""

RELEASED = {
    "flags with which tests/stored runs earlier releases": ("--rights",),
    "error codes": ("BadAuthorities", "NoAuthority", "NoFormerKey", "NoRights", "NoRoom", "NotMended"),
    "names in the APIs": (
        "Mended",
        "RoomFacts",
        "mended_files",
        "withdraw_link",
        "&anew=",
        "buckets, rights",
        "rights?",
    ),
    "settings": ("has_authority", "room_bytes"),
    "metrics and log events": ("backup_mended_files", "not_mended", "trilith_backup_mended_files"),
    "fields of messages between nodes": ("further_apis", "further_chunkds", "no_room", "patience_ms", "room_used_up"),
    "tags of commands and queries": (
        *("check_room", "note_deliveries", "note_delivery", "note_down", "note_link_checked", "note_link_error"),
        *("note_old_runs", "note_rewrite_error", "note_verified"),
    ),
    "RPC methods, which name the spans of traces": ("NOTE_READ", "NOTE_SHORT"),
    "stored names": ("mending/", "mended/", "policy rights", "user-ann-rights", "KEY former", "} former "),
    "users in the stored volume of MinIO": ("former-root", "of-former-root"),
    "refusal texts, which members store": (
        *("a withdrawn key cannot", "has no room for this object", "the present epoch is", "this former coding"),
    ),
    "mutants, which `trilith chaos` takes by name": ("a former share", "former rules", "former tags"),
    "names of other software": (
        "AuthorityKeyIdentifier",
        "CERT_AUTHORITY",
        "SCM_RIGHTS",
        "cert_authority",
        "certificate-authority",
    ),
}
"""Programs and stored data depend on these names, so they keep their words."""

RELEASED_WORDS = (
    "anew",
    "authority",
    "former",
    "mended",
    "mending",
    "rehearsed?",
    "rights",
    "room",
    "sieve",
    "withdrawn",
)
"""Released names that are plain words. They are exempt only in quotes, or where code uses them as a field."""

_FOLDERS = (".ci", ".github", "api", "chaos", "chunkd", "cluster", "docs", "metaraft", "tests", "trilith")
_NOT_TEXT = (".png", ".pyc", ".xz", ".zip", ".gz", ".sum")
_NAMES = "|".join(
    r"(?<![\w-])" * name[0].isalpha() + re.escape(name) + r"(?!\w)" * name[-1].isalpha()
    for names in RELEASED.values()
    for name in names
)
_WORD = f"(?:{'|'.join(RELEASED_WORDS)})"
_EXEMPT = re.compile(rf"""{_NAMES}|(?<=["'`]){_WORD}(?=["'`{{\\])|(?<=\.){_WORD}\b|\b{_WORD}(?= ?=|: |\??[,}}]\S*`)""")
_STEMS = re.compile(
    r"mend|rights|withdr|room|author|former|further|anew|patien|rehears|sieve|note_|short|coded|present| no | go|chosen"
)
"""Only lines with one of these can have a replaced word. This filter makes the test ten times faster."""
_WORDS = {re.compile(rf"(?<![a-z])(?:{word})(?![a-z])"): advice for word, advice in REPLACED.items()}


def replaced_words(text):
    """The replaced words in a text, each with its line number and its replacement."""
    for number, (line, lower) in enumerate(zip(text.split("\n"), text.lower().split("\n"), strict=True), 1):
        if _STEMS.search(lower):
            words = re.sub(r"(?<=[a-z])(?=[A-Z])", "_", _EXEMPT.sub("\0", line)).lower()
            for word, advice in _WORDS.items():
                yield from (f"{number}: {found[0]!r} -> {advice}" for found in word.finditer(words))


def written_files():
    """All text files, apart from this one, licences, vendored libraries, and the data that releases have stored."""
    for path in (*ROOT.glob("[!.]*"), *(path for folder in _FOLDERS for path in (ROOT / folder).rglob("*"))):
        is_recorded = path.parent == ROOT / "tests/stored" and path.suffix == ".json"
        is_ours = "LICENSE" not in path.name and "vendor" not in path.parts
        if path.is_file() and path.suffix not in _NOT_TEXT and path != Path(__file__) and is_ours and not is_recorded:
            yield path


def text_of(path):
    """The tables of the changelog are left out, because they list the old names."""
    text = path.read_text("utf-8", errors="replace")
    return re.sub(r"(?m)^\|.*", "", text) if path.name == "CHANGELOG.md" else text


def test_no_file_has_a_replaced_word():
    found = [
        f"{path.relative_to(ROOT)}:{finding}" for path in written_files() for finding in replaced_words(text_of(path))
    ]
    assert not found, "\n".join(found)


@pytest.mark.parametrize(
    "text",
    [
        "# mends the file",
        "def has_room():",
        "class FormerKey:",
        "PATIENCE_S = 5",
        "self.note_error()",
        "its rights",
        "/x is no folder",
        '"""A second (chosen)."""',
    ],
)
def test_a_replaced_word_is_found_in_prose_and_in_names(text):
    assert len([*replaced_words(text)]) == 1


@pytest.mark.parametrize(
    "text",
    [
        "recommended headroom",
        "a certificate authority",
        "there is no file",
        'body["rights"]',
        "len(chosen)",
    ],
)
def test_other_words_and_released_names_pass(text):
    assert [*replaced_words(text)] == []


def test_each_released_name_is_in_use():
    text = "".join(path.read_text("utf-8", errors="replace") for path in written_files())
    assert [name for names in RELEASED.values() for name in names if name not in text] == []
