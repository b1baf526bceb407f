"""Lifecycle through S3: configurations are read back as written, invalid ones get S3's errors, and responses name
the date of an expiry."""

import json

import pytest

from api.core.operations.lifecycle.json_form import parse_json
from api.protocols.s3.formats.lifecycle import MINIMUM_SIZE, ROOT, parse_configuration
from api.protocols.s3.protocol import xml
from metaraft.protocol.commands.classes import AddClass
from metaraft.protocol.model import Replicated
from metaraft.protocol.queries.lifecycle import GetLifecycle
from tests.api.protocols.s3.local_dialect import running_dialect

ON = "<Status>Enabled</Status>"
ALL = "<Filter></Filter>"
DAYS = "<Expiration><Days>30</Days></Expiration>"
TAG = "<Tag><Key>a</Key><Value>1</Value></Tag>"
MARKERS = "<Expiration><ExpiredObjectDeleteMarker>true</ExpiredObjectDeleteMarker></Expiration>"
ABORT = "<AbortIncompleteMultipartUpload><DaysAfterInitiation>2</DaysAfterInitiation></AbortIncompleteMultipartUpload>"
ALL_VERSIONS = "<Expiration><Days>30</Days><ExpiredObjectAllVersions>{}</ExpiredObjectAllVersions></Expiration>"
SIZES = "<ObjectSizeGreaterThan>{}</ObjectSizeGreaterThan><ObjectSizeLessThan>{}</ObjectSizeLessThan>"


def noncurrent(days="", newer=""):
    inner = xml.optional_element("NoncurrentDays", days or None) + xml.optional_element(
        "NewerNoncurrentVersions", newer or None
    )
    return xml.group("NoncurrentVersionExpiration", inner)


def move(to="GLACIER", when="<Days>1</Days>", action="Transition"):
    return xml.group(action, when + xml.element("StorageClass", to))


def move_old(days, more=""):
    return move(when=xml.element("NoncurrentDays", days) + more, action="NoncurrentVersionTransition")


def document(*rules):
    return xml.document("LifecycleConfiguration", [xml.group("Rule", rule) for rule in rules])


DATE = "<Date>2030-01-01T00:00:00.000Z</Date>"

VALID = (
    ALL + ON + DAYS + move() + move("STANDARD_IA", "<Days>0</Days>"),
    ALL + ON + move(when=DATE),
    ALL + ON + noncurrent("3") + move_old(0, "<NewerNoncurrentVersions>2</NewerNoncurrentVersions>"),
    ALL + ON + DAYS,
    "<Prefix></Prefix>" + ON + DAYS,
    "<Prefix> a&amp;ü/</Prefix><Status>Disabled</Status>" + MARKERS + ABORT,
    "<Filter><Prefix></Prefix></Filter>" + ON + "<Expiration><Date>2030-01-01T00:00:00.000Z</Date></Expiration>",
    "<Filter><Tag><Key>a</Key><Value></Value></Tag></Filter>" + ON + noncurrent("1", "100"),
    "<Filter><ObjectSizeGreaterThan>0</ObjectSizeGreaterThan></Filter>" + ON + noncurrent(newer="3"),
    f"<Filter><And><Prefix>007</Prefix>{TAG}{TAG.replace('>a<', '>b<')}{SIZES.format(1, 2)}</And></Filter>" + ON + DAYS,
    ALL + ON + "<Expiration><Days>1</Days><ExpiredObjectDeleteMarker>false</ExpiredObjectDeleteMarker></Expiration>",
)

INVALID = {
    "MalformedXML": (
        document(),
        document(*(f"<ID>{number}</ID>" + ALL + ON + DAYS for number in range(1001))),
        document(ALL + DAYS),
        document("<Filtr><Prefix>a</Prefix></Filtr>" + ON + DAYS),
        document(ALL + "<Status>enabled</Status>" + DAYS),
        document("<Prefix>a</Prefix><Filter><Prefix>b</Prefix></Filter>" + ON + DAYS),
        document("<Filter>logs/</Filter>" + ON + DAYS),
        document("<Filter><Prefx>a</Prefx></Filter>" + ON + DAYS),
        document("<Filter><Prefix>a</Prefix><Prefix>b</Prefix></Filter>" + ON + DAYS),
        document(f"<Filter><Prefix>a</Prefix>{TAG}</Filter>" + ON + DAYS),
        document(f"<Filter><And><Tags>{TAG}</Tags></And></Filter>" + ON + DAYS),
        document(ALL + ON + DAYS.replace("30", "soon")),
        document(ALL + ON + DAYS.replace("30", "9" * 30)),
        document(ALL + ON + "<Expiration><Days>1</Days><Date>2030-01-01T00:00:00Z</Date></Expiration>"),
        document(ALL + ON + MARKERS.replace("<Expiration>", "<Expiration><Days>1</Days>")),
        *(document(ALL + ON + move(to)) for to in ("STANDARD", "COLD", "")),
        *(document(ALL + ON + move(when=when)) for when in ("", DATE + "<Days>1</Days>")),
        document(ALL + ON + xml.group("NoncurrentVersionTransition", "<NoncurrentDays>1</NoncurrentDays>")),
    ),
    "InvalidArgument": (
        document(f"<ID>{'x' * 256}</ID>" + ALL + ON + DAYS),
        document(*["<ID>x</ID>" + ALL + ON + DAYS] * 2),
        document(ALL + ON + DAYS.replace("30", "0")),
        document(ALL + ON + "<Expiration><Date>2030-01-01T00:00:00+01:00</Date></Expiration>"),
        document(ALL + ON + noncurrent("-1")),
        document(ALL + ON + noncurrent("1", "1001")),
        document(ALL + ON + ABORT.replace("2", "0")),
        document(ALL + ON + move(when="<Days>-1</Days>")),
        document(ALL + ON + move(when=DATE.replace("T00", "T01"))),
        document(ALL + ON + DAYS + move(when="<Days>30</Days>")),
        document(ALL + ON + move() + move("STANDARD_IA", "<Days>2</Days>")),
        document(ALL + ON + noncurrent("3") + move_old(3)),
    ),
    "InvalidRequest": (
        document(ALL + ON),
        *(document(f"{ALL}{ON}<{name}/>") for name in ("Expiration", "Transition", "NoncurrentVersionExpiration")),
        document(ALL + ON + DAYS + move() * 2),
        document(ALL + ON + DAYS + move(when=DATE)),
        document(f"<Filter>{TAG}</Filter>" + ON + ABORT),
        document(f"<Filter>{TAG}</Filter>" + ON + MARKERS),
        document(f"<Filter><And>{TAG}{TAG}</And></Filter>" + ON + DAYS),
        document(f"<Filter><And>{SIZES.format(1, 2)}</And></Filter>" + ON + ABORT),
        document(f"<Filter><And>{SIZES.format(2, 2)}</And></Filter>" + ON + DAYS),
        document(*[f"<Prefix>{'x' * 1024}</Prefix>" + ON + DAYS] * 1000),
    ),
    "NotImplemented": (
        document(ALL + ON + ALL_VERSIONS.format("true")),
        document(ALL + ON + "<DelMarkerExpiration><Days>1</Days></DelMarkerExpiration>"),
    ),
    "InvalidStorageClass": (document(ALL + ON + move("DEEP_ARCHIVE")),),
}


@pytest.fixture
async def s3(tmp_path):
    async with running_dialect(tmp_path) as dialect:
        for name in ("STANDARD_IA", "GLACIER"):
            dialect.do.meta.state.do(AddClass(name, Replicated(2)))
        yield dialect


async def put(s3, body, headers=None):
    return await s3.call("PUT", "/bucket?lifecycle", body, headers)


async def test_each_form_of_a_rule_is_read_back_as_it_was_written(s3):
    body = document(*(f"<ID>{number}</ID>{rule}" for number, rule in enumerate(VALID)))
    assert (await put(s3, body)).headers[MINIMUM_SIZE] == "all_storage_classes_128K"
    assert (await s3.call("GET", "/bucket?lifecycle")).body == body
    await put(s3, body, {MINIMUM_SIZE: "varies_by_storage_class"})
    assert (await s3.call("GET", "/bucket?lifecycle")).headers[MINIMUM_SIZE] == "varies_by_storage_class"
    for _ in range(2):
        assert (await s3.call("DELETE", "/bucket?lifecycle")).status == 204
    assert (await s3.call("GET", "/bucket?lifecycle")).code == "NoSuchLifecycleConfiguration"


async def test_a_thousand_long_rules_fit_and_each_gets_an_id(s3):
    rules = [f"<Filter><And><Prefix>{number:0700}</Prefix>{TAG}</And></Filter>{ON}{DAYS}" for number in range(1000)]
    assert (await put(s3, document(*rules))).status == 200
    assert len({rule.value("ID") for rule in (await s3.call("GET", "/bucket?lifecycle")).tree.children}) == 1000


@pytest.mark.parametrize("code", INVALID)
async def test_an_invalid_configuration_gets_the_error_of_s3(s3, code):
    for body in INVALID[code]:
        assert (await put(s3, body)).code == code, body[:400]
    assert (await s3.call("GET", "/bucket?lifecycle")).code == "NoSuchLifecycleConfiguration"


async def test_responses_name_the_earliest_date_and_its_rule(s3):
    s3.do.meta.state.now_ms = 1_800_000_000_000  # 15 January 2027, 08:00
    await s3.versioning()
    tagged = f'<ID>a "ü"</ID><Filter>{TAG}</Filter>' + ON + DAYS.replace("30", "3")
    never = "<ID>never</ID><Prefix>far</Prefix>" + ON + DAYS.replace("30", "2000000000")
    await put(s3, document("<ID>logs</ID><Prefix>logs/</Prefix>" + ON + DAYS + ABORT, tagged, never))
    late = 'expiry-date="Mon, 15 Feb 2027 00:00:00 GMT", rule-id="logs"'
    soon = 'expiry-date="Tue, 19 Jan 2027 00:00:00 GMT", rule-id="a %22%C3%BC%22"'
    first, tags = await s3.put("logs/a"), {"x-amz-tagging": "a=1"}
    for response, expected in (
        (first, late),
        (await s3.get("logs/a"), late),
        (await s3.put("logs/a", headers=tags), soon),
        (await s3.head("logs/a"), soon),
        (await s3.put("copy", headers={"x-amz-copy-source": "bucket/logs/a"}), soon),
        (await s3.upload("parts", b"x", headers=tags), soon),
        (await s3.get(f"logs/a?versionId={first.headers['x-amz-version-id']}"), None),
        (await s3.put("other"), None),
        (await s3.put("far"), None),
    ):
        assert (response.status, response.headers.get("x-amz-expiration")) == (200, expected)
    begun = await s3.call("POST", "/bucket/logs/b?uploads")
    for response in (begun, await s3.get(f"logs/b?uploadId={begun.tree.value('UploadId')}")):
        assert response.headers["x-amz-abort-date"] == "Mon, 18 Jan 2027 00:00:00 GMT"
        assert response.headers["x-amz-abort-rule-id"] == "logs"
    assert sum(isinstance(query, GetLifecycle) for query in s3.do.meta.queries) == 1
    await s3.call("DELETE", "/bucket?lifecycle")
    assert "x-amz-expiration" not in (await s3.get("logs/a")).headers


def parsed(rule):
    return parse_configuration(xml.parse(document(ON + rule), ROOT))


def test_the_rules_of_minios_clients_mean_what_they_mean_there():
    for sent, meant in (
        (DAYS, "<Filter><Prefix/></Filter>" + DAYS),
        ("<Prefix>a</Prefix>" + ALL + DAYS, "<Prefix>a</Prefix>" + DAYS),
        (ALL + ALL_VERSIONS.format("false"), ALL + DAYS),
        (ALL + noncurrent("3", "0"), ALL + noncurrent("3")),
    ):
        assert parsed(sent) == parsed(meant)
    unset = {"Expiration": {"DeleteMarker": False}, "NoncurrentVersionExpiration": {"NewerNoncurrentVersions": 0}}
    for exported, meant in (
        ({"Expiration": {"Days": 30, "DeleteMarker": False}}, DAYS),
        ({"Expiration": {"DeleteMarker": True}}, MARKERS),
        ({"NoncurrentVersionExpiration": {"NoncurrentDays": 3, "NewerNoncurrentVersions": 0}}, noncurrent("3")),
    ):
        assert parse_json(json.dumps({"Status": "Enabled"} | unset | exported).encode()) == parsed(ALL + meant)
