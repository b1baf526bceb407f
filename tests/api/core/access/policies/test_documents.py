"""Which documents are policies, and what is said about others."""

import codecs
import json
import re

import pytest
from hypothesis import given
from hypothesis import strategies as st

from api.core.access.policies.document import parse
from cluster.errors import Refused
from tests.api.core.access.policies.documents import policy

ALLOW = {"Effect": "Allow", "Action": "s3:GetObject", "Resource": "arn:aws:s3:::photos/*"}
SHARE = ALLOW | {"Principal": "*"}
TRUST = {"Effect": "Allow", "Principal": {"AWS": "123456789012"}, "Action": "sts:AssumeRole"}


def refusal(kind: str, statement: object, **elements: object) -> str:
    """The message about a policy with this statement."""
    with pytest.raises(Refused) as caught:
        parse(json.dumps({"Version": "2012-10-17", "Statement": statement} | elements), kind, "photos")
    assert caught.value.code == "MalformedPolicy"
    return caught.value.message


def test_a_single_statement_and_single_values_need_no_list() -> None:
    (one,) = policy(ALLOW).statements
    (same,) = parse(json.dumps({"Statement": [{**ALLOW, "Action": ["S3:getobject"]}]}), "identity").statements
    assert one.actions == same.actions == {"s3:GetObject"}


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16", "utf-16-le", "utf-16-be", "utf-32"])
def test_a_document_is_read_as_editors_save_it(encoding: str) -> None:
    text = json.dumps({"Statement": {**SHARE, "Sid": "Für alle"}}, indent=1, ensure_ascii=False)
    saved = f"\n {text}\n".replace("\n", "\r\n").encode(encoding)
    compiled = parse(saved, "bucket", "photos")
    assert compiled.statements[0].sid == "Für alle"
    assert parse(compiled.text, "bucket", "photos").text == compiled.text


@pytest.mark.parametrize(
    ("data", "message"),
    [
        (b'{"Statement": [\n {"Effect": }]}', "line 2, column 13"),
        (b"", "line 1, column 1"),
        (b"[]", "is not a JSON object"),
        (b'{"Statement": NaN}', "'NaN' is not a JSON value"),
        (b"\xff\xfe\xfd", "not valid utf-16"),
        (codecs.BOM_UTF8 + b"\xff", "not valid utf-8"),
        (b"[" * 20_000, "column 20001"),  # limited by the stack
        (b'{"Statement":' * 1000 + b"1" + b"}" * 1000, "'Statement' is not an element of the statement"),
        (b'{"Statement":{"Effect":' + b"[" * 900 + b"]" * 900 + b"}}", "Effect: a list is neither"),
        (b" " * 100_000, "100000 bytes; at most 20480"),
        (b'"' + b"a" * 20_479 + b'"', "20481 bytes; at most 20480"),
    ],
)
def test_text_that_is_no_policy_is_refused_with_the_place(data: bytes, message: str) -> None:
    with pytest.raises(Refused, match=message):
        parse(data, "bucket", "photos")


def test_an_element_given_twice_is_refused_wherever_it_is() -> None:
    whole = json.dumps({"Statement": {**SHARE, "Condition": {"StringEquals": {"s3:prefix": "a"}}}})
    for name in ("Statement", "Effect", "Principal", "Condition", "StringEquals", "s3:prefix"):
        twice = whole.replace(f'"{name}":', f'"{name}": "x", "{name}":')
        with pytest.raises(Refused, match=f"'{name}' is given twice"):
            parse(twice, "bucket", "photos")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("change", "message"),
    [
        ({"Effect": "allow"}, "Effect: 'allow' is neither Allow nor Deny"),
        ({"Effect": ["Allow"]}, "Effect: "),
        ({"Efect": "Allow"}, "'Efect' is not an element of the statement; the allowed elements are Sid"),
        ({"Action": []}, "Action: the list is empty"),
        ({"Action": 5}, "Action: '5' is not a string"),
        ({"Action": [["s3:GetObject"]]}, "is not a string"),
        ({"Action": "GetObject"}, "write SERVICE:NAME"),
        ({"Action": "s*:GetObject"}, "write SERVICE:NAME"),
        ({"NotAction": "s3:GetObject"}, "either Action or NotAction"),
        ({"Resource": "photos/*"}, "is not an ARN"),
        ({"Resource": "arn:aws-cn:s3:::photos/*"}, "does not start with arn:aws:"),
        ({"Resource": "arn:aws:*:::photos/*"}, "does not start with arn:aws:"),
        ({"Resource": "arn:aws:${aws:userid}:::photos/*"}, "does not start with arn:aws:"),
        ({"Resource": "\ud800"}, "half of a surrogate pair"),
        ({"Condition": {"StringEquals": {}}}, "StringEquals has no condition key"),
        ({"Condition": {"StringEquals": {"s3:prefix": []}}}, "the list is empty"),
        ({"Condition": {"StringEquals": {"s3:prefix": None}}}, "is not a string"),
        ({"Condition": [1]}, "Condition: .* is not a JSON object"),
    ],
)
def test_a_wrong_element_is_refused_in_each_kind_of_policy(change: dict, message: str) -> None:
    for kind, statement in (("identity", ALLOW), ("bucket", SHARE)):
        found = refusal(kind, [statement, {**statement, "Sid": "Second"} | change])
        assert found.startswith("statement 2 ('Second'): ")
        assert re.search(message, found)


@pytest.mark.parametrize(
    ("kind", "statement", "message"),
    [
        ("identity", SHARE, "Principal: this element is only allowed in bucket policies and trust policies"),
        ("identity", {**ALLOW, "Sid": "not alphanumeric"}, "Sid: "),
        ("identity", [{**ALLOW, "Sid": "A"}, {**ALLOW, "Sid": "A"}], "Sid: statement 1 has 'A' too"),
        ("bucket", ALLOW, "either Principal or NotPrincipal"),
        ("bucket", {**SHARE, "Principal": {}}, "names nobody"),
        ("bucket", {**SHARE, "Principal": "123456789012"}, "is not a JSON object"),
        ("bucket", {**SHARE, "Principal": {"AWS": "arn:aws:iam::123456789012:user/*"}}, "without wildcards"),
        ("bucket", {**SHARE, "Principal": {"AWS": "12345"}}, "12 digits"),
        ("bucket", {**SHARE, "Principal": {"User": "x"}}, "not a type of principal"),
        ("bucket", {**SHARE, "Principal": {"Service": "s3"}}, "not a principal of this type"),
        ("bucket", {**SHARE, "Action": "iam:GetUser"}, "not an action of s3"),
        ("bucket", {**SHARE, "Action": ["s3:GetObject", "s3:ListBucket"]}, "'s3:ListBucket' never applies"),
        ("bucket", {**SHARE, "Action": "s3:ListAllMyBuckets", "Resource": "arn:aws:s3:::photos"}, "never applies"),
        ("bucket", {**SHARE, "Resource": "arn:aws:s3:::photo/*"}, "outside this bucket"),
        ("bucket", {**SHARE, "Resource": "arn:aws:s3:::photos2/*"}, "outside this bucket"),
        ("bucket", {**SHARE, "Resource": "arn:aws:s3:::*"}, "outside this bucket"),
        ("bucket", {**SHARE, "NotResource": "arn:aws:s3:::photos/a"}, "either Resource or NotResource"),
        ("trust", {**TRUST, "Resource": "*"}, "not allowed in a trust policy"),
        ("trust", {**TRUST, "Sid": "with spaces"}, "Sid: "),
        ("trust", {"Effect": "Allow", "Principal": "*", "NotAction": "sts:AssumeRole"}, "list the actions in Action"),
        ("trust", {**TRUST, "Action": "sts:*"}, "trust policy controls"),
        ("trust", {**TRUST, "Action": "s3:GetObject"}, "trust policy controls"),
    ],
)
def test_each_kind_of_policy_has_rules_of_its_own(kind: str, statement: dict, message: str) -> None:
    assert message in refusal(kind, statement)


@pytest.mark.parametrize(
    ("change", "message"),
    [
        ({"Action": "s3:GetObjct"}, "did you mean s3:GetObject"),
        ({"Action": "s3:HeadObject"}, "did you mean s3:GetObject"),
        ({"Action": "s4:GetObject"}, "matches no action"),
        ({"Action": "s3:ListBucket"}, "never applies to Resource"),
        ({"Resource": "arn:aws:ses:*:*:identity/*"}, "does not start with arn:aws:"),
        ({"Resource": "arn:*:s3:::photos/*"}, "does not start with arn:aws:"),
        ({"Resource": "arn:aws:s3"}, "is not an ARN"),
        ({"Resource": "arn:aws:s3::${aws:userid}:photos/*"}, "variable before the last component"),
        ({"Resource": "arn:aws:s3:::photos/${aws:user}"}, "is not a known condition key"),
        ({"Condition": {"StringLike": {"s3:prefix": "${aws:user}"}}}, "is not a known condition key"),
        ({"Condition": {"StringEquals": {"s3:prefixes": "a"}}}, "is not a condition key"),
        ({"Condition": {"StringEquals": {"s3:ExistingObjectTag/": "a"}}}, "is not a condition key"),
        ({"Condition": {"StringLike": {"kms:ViaService": "s3.*"}}}, "'kms:ViaService' is not a condition key"),
    ],
)
def test_what_only_iam_stores_is_refused_for_a_bucket(change: dict, message: str) -> None:
    assert message in refusal("bucket", SHARE | change)
    document = json.dumps({"Version": "2012-10-17", "Statement": ALLOW | change})
    assert len(parse(document, "identity").statements) == 1


@pytest.mark.parametrize("resource", ["arn:*:s3:::photos/*", "arn:aws:s3"])
def test_an_arn_may_leave_the_partition_or_its_end_open(resource: str) -> None:
    assert policy(ALLOW | {"Effect": "Deny", "Resource": resource}).find_deny_statement(
        "s3:GetObject", "arn:aws:s3:::photos/a", {}
    )


def test_version_id_and_statement_are_checked() -> None:
    assert "Version" in refusal("bucket", SHARE, Version="2012-10-18")
    assert "Version" in refusal("bucket", SHARE, Version=["2012-10-17"])
    assert "Id: '5' is not a string" in refusal("bucket", SHARE, Id=5)
    assert parse(json.dumps({"Id": "x", "Statement": ALLOW}), "identity").statements
    for nothing in ([], None, "x"):
        assert "a list of at least one" in refusal("bucket", nothing)


def test_documents_that_amazon_accepts_are_accepted() -> None:
    mixed = {
        "Effect": "Allow",
        "Action": ["s3:GetObject", "s3:ListBucket", "kms:Decrypt"],
        "Resource": ALLOW["Resource"],
    }
    console = {
        "Effect": "Allow",
        "Action": ["s3:ListAllMyBuckets", "s3:ListAccessPoints"],
        "Resource": "arn:aws:s3:::*",
    }
    keys = {"Effect": "Allow", "Action": "kms:Decrypt", "Resource": "arn:aws:kms:eu-west-1:123456789012:key/1"}
    roles = {"Effect": "Allow", "Action": "sts:AssumeRole", "Resource": "arn:aws:iam::*:role/backup"}
    assert len(policy(mixed, console, keys, roles, {"Action": "*", "Condition": {}}).statements) == 5
    same_sid = {**SHARE, "Sid": "Same name, with spaces"}
    assert len(policy(same_sid, same_sid, kind="bucket").statements) == 2
    assert policy(TRUST, kind="trust").principals == {"123456789012"}


BUCKET, KEYS = "arn:aws:s3:::photos", "arn:aws:s3:::photos/*"


@pytest.mark.parametrize(
    ("kind", "statement"),
    [
        ("bucket", {"Action": ["s3:PutObject", "s3:PutObjectAcl"], "Resource": [KEYS], "Principal": {"AWS": ["*"]}}),
        (
            "bucket",
            {"Action": "s3:*", "Resource": [BUCKET, KEYS], "Condition": {"NumericLessThan": {"s3:TlsVersion": 1.2}}},
        ),
        ("bucket", {"Action": "s3:*", "Resource": KEYS, "Condition": {"Null": {"aws:MultiFactorAuthAge": True}}}),
        ("bucket", {"Action": "s3:GetObject", "Principal": {"Service": "cloudfront.amazonaws.com"}}),
        (
            "bucket",
            {"Action": "s3:GetObject", "Condition": {"StringLike": {"aws:Referer": ["http://www.example.com/*"]}}},
        ),
        ("identity", {"Action": ["s3:Get*", "s3:List*", "s3:Describe*", "s3-object-lambda:Get*"]}),
        ("identity", {"Action": "s3:*", "Resource": "arn:aws:s3:::*log*"}),
        ("identity", {"Action": "iam:*AccessKey*", "Resource": "arn:aws:iam::123456789012:user/${aws:username}"}),
        (
            "trust",
            {"Action": ["sts:AssumeRole", "sts:TagSession"], "Condition": {"StringEquals": {"sts:ExternalId": "x"}}},
        ),
        (
            "trust",
            {
                "Principal": {"Federated": "arn:aws:iam::123456789012:oidc-provider/idp.example.com"},
                "Action": "sts:AssumeRoleWithWebIdentity",
                "Condition": {"StringEquals": {"idp.example.com:aud": "store"}},
            },
        ),
    ],
)
def test_statements_as_people_use_them_are_accepted(kind: str, statement: dict) -> None:
    assert policy(statement, kind=kind).statements[0].actions


def test_the_first_version_has_no_variables() -> None:
    statement = {"Action": "s3:GetObject", "Resource": "arn:aws:s3:::photos/${aws:username}"}
    bob = {"aws:username": "bob"}
    new, old = policy(statement), policy(statement, version="2008-10-17")
    assert new.find_allow_statement("s3:GetObject", "arn:aws:s3:::photos/bob", bob)
    assert not old.find_allow_statement("s3:GetObject", "arn:aws:s3:::photos/bob", bob)
    assert old.find_allow_statement("s3:GetObject", "arn:aws:s3:::photos/${aws:username}", bob)


def test_a_policy_lists_the_condition_keys_that_it_depends_on() -> None:
    conditions = {"StringEquals": {"s3:ExistingObjectTag/Team": "${aws:PrincipalTag/Team, 'x'}"}}
    compiled = policy({"Action": "*", "Resource": "arn:aws:s3:::photos/${aws:username}", "Condition": conditions})
    assert compiled.condition_keys == {"s3:existingobjecttag/team", "aws:principaltag/team", "aws:username"}


JSON = st.recursive(
    st.none() | st.booleans() | st.integers() | st.floats() | st.text(max_size=5),
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(st.text(max_size=5), inner, max_size=3),
    max_leaves=5,
)


@pytest.mark.slow
@given(st.sampled_from([*SHARE, "Sid", "NotAction", "NotResource", "Condition"]), JSON)
def test_whatever_an_element_has_is_a_policy_or_refused(element: str, value: object) -> None:
    document = json.dumps({"Statement": {**SHARE, element: value}})
    try:
        outcome: object = len(parse(document, "bucket", "photos").statements)
    except Refused as error:
        outcome = error.code
    assert outcome in (1, "MalformedPolicy")


@given(st.binary(max_size=60))
def test_any_bytes_are_a_policy_or_refused(data: bytes) -> None:
    with pytest.raises(Refused) as caught:
        parse(data, "identity")
    assert caught.value.code == "MalformedPolicy"
