"""Each variation of a request has the same outcome on `trilith server` as on MinIO, or the manual has the reason."""

import re
from concurrent.futures import ThreadPoolExecutor
from itertools import count, repeat
from pathlib import Path

import pytest

from tests.clients.minio.variations.generator import variations
from tests.clients.minio.variations.sending import outcome

pytestmark = pytest.mark.clients

REFUSED_BY_BOTH = "codes of errors for invalid requests"
REFUSED_BY_MINIO = "valid requests that MinIO refuses"

DECISIONS = {
    "a `DOCTYPE`, or an unknown element": "documents: (doctype|unknown element)|elements: .*<VersionID>",
    "a document with a wrong `Content-MD5`": "documents: wrong Content-MD5",
    "a mistyped or impossible value": (
        r"words: (mistyped|beside a mistyped one|twice)|numbers: 2\^.*Days of a rule|errors: (no statement|long key)"
        "|values: (aws:a=b|metadata without a name|relative redirect|Content-Type twice)"
    ),
    "a parameter of another operation, or an unknown one without a value": (
        "parameters: (download|partNumber=1|uploadId=|versionId=null: PutObject)|values: (policy|signature=a)"
    ),
    "a header in Latin-1": "values: .* in Latin-1",
    "an `x-amz-` header that is not signed": "signatures: unsigned x-amz header",
    "the source of a copy as a URL, or with a query": r"values: (http://|.*\?x=1)",
    "conditions, ranges and limits that MinIO overlooks": (
        r'dates: asctime|values: ("\*"|"x", "ETAG"|W/"ETAG"|unit of Bytes)|errors: missing key and If-Match'
        "|numbers: zero: max-uploads"
    ),
    "an anonymous DeleteObjects without permissions": "errors: anonymous.*: DeleteObjects",
    "aborting an upload that does not exist": "errors: missing (key|upload): AbortMultipartUpload",
    "the XML of responses": "answers: elements: (?!CompleteMultipartUpload)|words: other case: encoding-type",
}
"""The variations that differ on purpose, by their row in the manual's table of differences."""


def row_for(name, of_minio, of_trilith):
    if of_minio[0] in "45":
        return REFUSED_BY_BOTH if of_trilith[0] in "45" else REFUSED_BY_MINIO
    return next((row for row, pattern in DECISIONS.items() if re.match(pattern, name)), None)


def test_each_difference_from_minio_is_a_decision_in_the_manual(stores):
    sent = variations()
    with ThreadPoolExecutor(4) as pool:
        minio, trilith = ([*pool.map(outcome, repeat(server), sent.values(), count())] for server in stores)
    outcomes = list(zip(sent, minio, trilith, strict=True))
    assert [one for one in outcomes if one[2].startswith("500")] == []
    assert [one for one in outcomes if re.match(r"\w+: usual", one[0]) and one[2][0] != "2"] == []
    rows = {one: row_for(*one) for one in outcomes if one[1] != one[2]}
    assert [one for one, row in rows.items() if row is None] == []
    assert [one for one, row in rows.items() if row == REFUSED_BY_MINIO and "mistyped" in one[0]] == []
    manual = (Path(__file__).parents[3] / "docs/reference/minio.md").read_text()
    assert {row for row in rows.values() if f"| {row} |" in manual} == {*DECISIONS, REFUSED_BY_BOTH, REFUSED_BY_MINIO}
