"""Crosses each way to spell something with each place where clients spell it.

The name of a variation is `family: spelling: place`.
"""

import re
import time
from base64 import b64encode
from hashlib import sha256
from itertools import product
from urllib.parse import quote
from zlib import crc32

from tests.clients.minio.variations import requests as usual
from tests.clients.minio.variations.requests import COPY, DOCUMENTS, GET, LIST, LIST_2, OPERATIONS, PUT
from tests.clients.minio.variations.sending import COMPACT, ETAG, HTTP_DATE, UNSIGNED, Sent, digest_of

FUTURE, PAST = time.gmtime(4102531200), time.gmtime(946771200)  # the second of January, in 2100 and in 2000
DATES = {
    "HTTP": HTTP_DATE,
    "one digit": "%a, %-d %b %Y %H:%M:%S GMT",
    "UTC": "%a, %d %b %Y %H:%M:%S UTC",
    "+0000": "%a, %d %b %Y %H:%M:%S +0000",
    "-0000": "%a, %d %b %Y %H:%M:%S -0000",
    "GMT+00:00": "%a, %d %b %Y %H:%M:%S GMT+00:00",
    "long weekday": "%A, %d-%b-%Y %H:%M:%S GMT",
    "asctime": "%a %b %e %H:%M:%S %Y",
    "compact": COMPACT,
    "ISO": "%Y-%m-%dT%H:%M:%SZ",
    "milliseconds": "%Y-%m-%dT%H:%M:%S.000Z",
    "nanoseconds": "%Y-%m-%dT%H:%M:%S.000000000Z",
    "ISO +00:00": "%Y-%m-%dT%H:%M:%S+00:00",
    "no zone": "%Y-%m-%dT%H:%M:%S",
    "day": "%Y-%m-%d",
    "nonsense": "soon",
}
NUMBERS = {
    "plus": "+{}",
    "zeros": "00000000000{}",
    "spaces": " {} ",
    "fraction": "{}.0",
    "empty": "",
    "zero": "0",
    "negative": "-1",
    "2^31": "2147483648",
    "2^63-1": "9223372036854775807",
    "10^30": "1" + "0" * 30,
    "word": "many",
}


def variations():
    families = (_dates, _numbers, _documents, _elements, _words, _values, _parameters, _signatures, _errors, _answers)
    return {
        f"{family.__name__[1:]}: {spelling}: {place}": sent for family in families for spelling, place, sent in family()
    }


def _edited(name, old, new):
    body = DOCUMENTS[name].body
    assert old.encode() in body
    return DOCUMENTS[name].but(body=body.replace(old.encode(), new.encode()))


def _dates():
    for spelling, form in DATES.items():
        future, past = time.strftime(form, FUTURE), time.strftime(form, PAST)
        places = {
            "If-Modified-Since": GET.but({"If-Modified-Since": future}),
            "If-Unmodified-Since": GET.but({"If-Unmodified-Since": past}),
            "condition of a copy": COPY.but({"x-amz-copy-source-if-unmodified-since": past}),
            "Expires": PUT.but({"Expires": future}),
            "lock header": usual.LOCKED_PUT.but({"x-amz-object-lock-retain-until-date": future}),
            "RetainUntilDate": _edited("PutObjectRetention", usual.UNTIL, future),
            "lifecycle": _edited("PutBucketLifecycle", "<Days>2</Days>", f"<Date>{future}</Date>"),
        }
        for auth, header in product(("v4", "v2"), ("Date", "x-amz-date")):
            places[f"{header} of {auth}"] = GET.but(auth=auth, date=(header, form))
        yield from ((spelling, *place) for place in places.items())


def _numbers():
    for spelling, form in NUMBERS.items():
        one, two = form.format(1), form.format(2)
        places = {
            "max-keys": LIST.but(query=f"max-keys={quote(two)}"),
            "max-keys of V2": LIST_2.but(query=f"max-keys={quote(two)}"),
            "max-keys of versions": usual.VERSIONS.but(query=f"max-keys={quote(two)}"),
            "max-uploads": usual.UPLOADS.but(query=f"max-uploads={quote(two)}"),
            "max-parts": usual.PARTS.but(query=f"max-parts={quote(two)}"),
            "partNumber of a GET": GET.but(query=f"partNumber={quote(one)}"),
            "partNumber of a PUT": usual.PART.but(target=usual.PART.target[:-1] + quote(two)),
            "PartNumber": _edited("CompleteMultipartUpload", ">1<", f">{one}<"),
            "Days of a rule": _edited("PutBucketLifecycle", ">2<", f">{two}<"),
            "Days of a lock": _edited("PutObjectLockConfiguration", ">2<", f">{two}<"),
            "X-Amz-Expires": GET.but(auth="url", expires=form.format(300), age_s=2),
        }
        if "^" not in spelling:  # MinIO ends with a panic if no part follows the marker
            places["part-number-marker"] = usual.PARTS.but(query=f"part-number-marker={quote(form.format(0))}")
        yield from ((spelling, *place) for place in places.items())


def _documents():
    def declared(encoding):
        return lambda text: f'<?xml version="1.0" encoding="{encoding}"?>{text}'.encode()

    def replaced(pattern, new, count=0):
        return lambda text: re.sub(pattern, new, text, count=count).encode()

    spellings = {
        "usual": str.encode,
        **{f"declared {name}": declared(name) for name in ("utf8", "utf-16", "GBK", "ISO-8859-1", "x-unknown")},
        "version 1.1": lambda text: f'<?xml version="1.1"?>{text}'.encode(),
        "byte order mark": lambda text: b"\xef\xbb\xbf" + declared("UTF-8")(text),
        "real UTF-16": lambda text: declared("utf-16")(text).decode().encode("utf-16"),
        "line before the declaration": lambda text: b"\n  " + declared("UTF-8")(text),
        "NUL at the end": lambda text: text.encode() + b"\0",
        "doctype": lambda text: f"<!DOCTYPE a>{text}".encode(),
        "no namespace": replaced(usual.NAMESPACE, ""),
        "other namespace": replaced("s3.amazonaws.com/doc", "doc.s3.amazonaws.com"),
        "unbound prefix": replaced(" xmlns=", ' xsi:type="a" xmlns='),
        "indented": replaced("><(?!/Notif)", ">\r\n\t<"),
        "comment": replaced("><", "><!-- a --><", 1),
        "CDATA": replaced(">([^<]+)<", r"><![CDATA[\1]]><"),
        "other root": replaced(r"^<(\w+)(.*)</\w+>$", r"<\1Request\2</\1Request>"),
        "unknown element": replaced("><", "><Colour>red</Colour><", 1),
        "cut": lambda text: text.encode()[:-4],
        "empty": lambda _: b"",
    }
    for name, sent in DOCUMENTS.items():
        for spelling, respelled in spellings.items():
            body = respelled(sent.body.decode())
            yield spelling, name, sent.but({"Content-MD5": digest_of(body)}, body=body)
        yield "no Content-MD5", name, sent.but({"Content-MD5": None})
        yield "no digest at all", name, sent.but({"Content-MD5": None, "x-amz-content-sha256": UNSIGNED})
        yield "wrong Content-MD5", name, sent.but({"Content-MD5": digest_of(b"")})
        yield "type of a form", name, sent.but({"Content-Type": "application/x-www-form-urlencoded"})
        yield "slash after the bucket", name, sent.but(target=sent.target.replace("}?", "}/?"))
        yield "value of the subresource", name, sent.but(target=re.sub(r"(\?[a-z-]+)$", r"\1=true", sent.target))


def _elements():
    complete, delete, lifecycle = "CompleteMultipartUpload", "DeleteObjects", "PutBucketLifecycle"
    versioning, rule = "PutBucketVersioning", "<Filter><Prefix>a</Prefix></Filter>"
    for name, old, new in (
        *((complete, complete, root) for root in ("CompletedMultipartUpload", "MultipartUpload")),
        *((complete, f'"{ETAG}"', tag) for tag in (ETAG, f"&quot;{ETAG}&quot;", f'""{ETAG}""', ETAG.upper())),
        (complete, "</Part>", "<Size>10</Size><LastModified>2020-01-01T00:00:00Z</LastModified></Part>"),
        (complete, "</Part>", "<ChecksumCRC32></ChecksumCRC32></Part>"),
        *((delete, ">true<", f">{word}<") for word in ("True", "1", " true ", "", "yes")),
        *((delete, "</Key>", f"</Key><VersionId>{word}</VersionId>") for word in ("", "null")),
        (delete, "</Key>", "</Key><Owner><ID>a</ID></Owner><StorageClass>STANDARD</StorageClass>"),
        (delete, "</Key>", "</Key><VersionID>7</VersionID>"),
        (delete, "<Object><Key>a</Key></Object>", ""),
        (delete, "<Object>", "<Object><Key></Key></Object><Object>"),
        ("PutObjectLegalHold", "LegalHold", "ObjectLockLegalHold"),
        ("PutObjectLegalHold", ">ON<", ">on<"),
        ("PutObjectRetention", "Retention", "ObjectLockRetention"),
        ("PutObjectRetention", "GOVERNANCE", "governance"),
        ("PutObjectLockConfiguration", "GOVERNANCE", "Governance"),
        ("PutObjectLockConfiguration", "</Days>", "</Days><Years>0</Years>"),
        *((versioning, "</Status>", f"</Status><{tag}>Disabled</{tag}>") for tag in ("MFADelete", "MfaDelete")),
        (versioning, "</Status>", "</Status><MfaDelete></MfaDelete>"),
        *((versioning, ">Enabled<", f">{word}<") for word in ("enabled", " Enabled ", "Disabled", "")),
        (lifecycle, "LifecycleConfiguration", "BucketLifecycleConfiguration"),
        *((lifecycle, rule, new) for new in ("<Prefix>a</Prefix>", "<Filter/>", "", f"<Prefix/>{rule}")),
        (lifecycle, rule, "<Filter><And><Prefix>a</Prefix></And></Filter>"),
        (lifecycle, "<ID>old</ID>", ""),
        (lifecycle, ">Enabled<", ">enabled<"),
        (lifecycle, "</Days>", "</Days><ExpiredObjectDeleteMarker>false</ExpiredObjectDeleteMarker>"),
        *(("PutObjectTagging", "<Value>red</Value>", new) for new in ("", "<Value/>", "<Value>a,b</Value>")),
        ("PutObjectTagging", "<Tag><Key>color</Key><Value>red</Value></Tag>", ""),
        ("PutObjectTagging", "<TagSet><Tag><Key>color</Key><Value>red</Value></Tag></TagSet>", ""),
        *(("CreateBucket", "us-east-1", region) for region in ("", "US", " us-east-1 ")),
        ("CreateBucket", "CreateBucketConfiguration", "CreateBucketConstraint"),
    ):
        yield f"{old[:24]} as {new}".replace(ETAG, "ETAG"), name, _edited(name, old, new)


def _words():
    copy = COPY.but({"x-amz-meta-kind": "new", "x-amz-tagging": "a=b"}, shows="(?i)(?:kind|tagging-count): (.*)")
    held = PUT.but(bucket="locked", shows=usual.LOCKED_PUT.shows)
    for sent, header, word in (
        (copy, "x-amz-metadata-directive", "REPLACE"),
        (copy, "x-amz-metadata-directive", "COPY"),
        (copy, "x-amz-tagging-directive", "REPLACE"),
        (PUT, "x-amz-acl", "private"),
        (PUT, "x-amz-storage-class", "STANDARD"),
        (PUT, "x-amz-server-side-encryption", "AES256"),
        (PUT, "x-amz-content-sha256", UNSIGNED),
        (PUT, "x-amz-content-sha256", sha256(PUT.body).hexdigest()),
        (PUT, "Expect", "100-continue"),
        (usual.LOCKED_PUT, "x-amz-object-lock-mode", "GOVERNANCE"),
        (held, "x-amz-object-lock-legal-hold", "ON"),
        (usual.BEGIN, "x-amz-checksum-algorithm", "CRC32"),
        (Sent("PUT", "/{bucket}-2"), "x-amz-bucket-object-lock-enabled", "true"),
        (Sent("GET", "/{bucket}/a?attributes"), "x-amz-object-attributes", "ETag"),
    ):
        spellings = {"usual": word, "other case": word.swapcase(), "empty": "", "mistyped": word + "x"}
        spellings |= {"twice": f"{word},{word}", "beside a mistyped one": f"{word},{word}x"}
        for spelling, value in spellings.items():
            yield spelling, f"{header}={word[:16]}", sent.but({header: value})
    for name, word in (("encoding-type", "url"), ("fetch-owner", "true"), ("list-type", "2")):
        for spelling, value in {"other case": word.upper(), "empty": "", "mistyped": word + "x", "one": "1"}.items():
            yield spelling, name, (LIST if name == "list-type" else LIST_2).but(query=f"{name}={value}")
    created = "events=s3%3AObjectCreated%3A%2A"
    for spelling, query in {
        "usual": created,
        "mistyped": "events=bad",
        "empty": "events=",
        "beside a mistyped one": f"{created}&events=s3%3AObjectDeleted%3A%2A",
        "beside one of reads": f"events=s3%3AObjectAccessed%3A%2A&{created}",
    }.items():
        yield spelling, "events", Sent("GET", "/{bucket}?" + query)


def _values():
    for value in ("2-4", "2-", "-3", "2-99", "4-2", "10-", "-0", "-", "0-1,4-5", " 2-4", "2 - 4", "+2-+4", "2-4/10"):
        yield value, "Range", GET.but({"Range": f"bytes={value}"})
        yield value, "range of a copy", usual.PART_COPY.but({"x-amz-copy-source-range": f"bytes={value}"})
    for value in ("2-4", "bytes 2-4", "Bytes=2-4", "items=2-4"):
        yield f"unit of {value}", "Range", GET.but({"Range": value})
    tags = (ETAG, f'"{ETAG}"', f'""{ETAG}""', f'W/"{ETAG}"', f'"x", "{ETAG}"', "*", '"*"', '"x"')
    for tag, header in product(tags, ("If-Match", "If-None-Match")):
        spelling = tag.replace(ETAG, "ETAG")
        yield spelling, header, GET.but({header: tag})
        yield spelling, f"{header} of a PUT", PUT.but({header: tag}, target=GET.target, then=GET)
        yield spelling, f"{header} of a copy", COPY.but({f"x-amz-copy-source-{header.lower()}": tag})
    sources = ("{bucket}/a", "%2F{bucket}%2Fa", "//{bucket}/a", "/{bucket}//a", "{bucket}", "{bucket}/a?versionId=null")
    sources += ("{bucket}/a?versionId=", "{bucket}/a?x=1", "{bucket}/e+f", "{bucket}/e%2Bf", "{bucket}/e f")
    for source in (*sources, "{bucket}/e%20f", "{bucket}/100%", "http://127.0.0.1:{port}/{bucket}/a", "missing/a"):
        yield source, "source of a copy", COPY.but({"x-amz-copy-source": source}, bucket="filled")
    tagged = PUT.but(then=Sent("GET", "/{bucket}/new?tagging"), shows="<(?:Key|Value)>(.*?)<")
    for value in ("a", "a=", "a=b&", "a=b c", "a=b+c", "a=b&a=c", "a=b,c", "a=%C3%A4", "=b", "a=b;c=d", "aws:a=b"):
        yield value, "x-amz-tagging", tagged.but({"x-amz-tagging": value})
    right, crc = digest_of(PUT.body), b64encode(crc32(PUT.body).to_bytes(4)).decode()
    chunked = {"Content-Length": None, "Transfer-Encoding": "chunked"}
    for spelling, headers in {
        "Content-MD5 without padding": {"Content-MD5": right.rstrip("=")},
        "Content-MD5 in hex": {"Content-MD5": ETAG},
        "empty Content-MD5": {"Content-MD5": ""},
        "wrong Content-MD5": {"Content-MD5": digest_of(b"")},
        "wrong SHA-256": {"x-amz-content-sha256": "0" * 64},
        "checksum": {"x-amz-checksum-crc32": crc},
        "wrong checksum": {"x-amz-checksum-crc32": "AAAAAA=="},
        "short checksum": {"x-amz-checksum-crc32": "AA"},
        "algorithm without checksum": {"x-amz-sdk-checksum-algorithm": "CRC32"},
        "no length": chunked,
        "decoded length alone": chunked | {"x-amz-decoded-content-length": "3"},
        "identity": {"Transfer-Encoding": "identity"},
        "aws-chunked in name only": {"Content-Encoding": "aws-chunked"},
        "Content-Range": {"Content-Range": "bytes 0-2/3"},
        "metadata in UTF-8": {"x-amz-meta-a": "ä"},
        "metadata in Latin-1": {"x-amz-meta-a": "\udce4"},
        "file name in Latin-1": {"Content-Disposition": "attachment; filename=\udce4"},
        "metadata without a name": {"x-amz-meta-": "a"},
        "metadata with an underscore": {"x-amz-meta-a_b": "a"},
        "much metadata": {"x-amz-meta-a": "a" * 9000},
        "relative redirect": {"x-amz-website-redirect-location": "a.html"},
        "unknown x-amz header": {"x-amz-colour": "red"},
    }.items():
        yield spelling, "PutObject", PUT.but(headers)
    for name in ("PutObject", "CopyObject", "CreateMultipartUpload"):
        yield "no Content-Length and no body", name, OPERATIONS[name].but({"Content-Length": None}, body=b"")
    yield (
        "Content-Type twice",
        "PutObject",
        PUT.but(auth="url", unsigned={"Content-Type": "a/b", "content-type": "a/b"}),
    )
    for host in (
        "minio.localhost:{port}",
        "s3.minio.localhost",
        "localhost",
        "my_store:9000",
        "STORE.example.",
        "[::1]",
    ):
        yield host, "Host", GET.but({"Host": host})
        yield host, "Host of a listing", LIST.but({"Host": host})
    yield "minio.localhost", "Host of ListBuckets", Sent("GET", "/", {"Host": "minio.localhost"})
    for path in ("//{bucket}/a", "/{bucket}//a", "/{bucket}%2Fa", "/{bucket}/%61", "/{bucket}/e+f", "/{bucket}/./a"):
        yield path, "path", GET.but(target=path, bucket="filled")
    public = GET.but(auth="none", bucket="public")
    for value in ("Bearer abc", "Bearer a.b.c", "Bearer null", "Bearer", "Basic YTpi", "Token abc", "undefined", ""):
        yield f"Authorization {value}", "public object", public.but({"Authorization": value})
        yield f"Authorization {value}", "presigned URL", GET.but(auth="url", unsigned={"Authorization": value})
    for query in ("response-content-disposition=attachment", "v=1&v=2", "%FF", "1700000000", "signature=a", "policy"):
        yield query, "public object", public.but(query=query)


def _parameters():
    queries = ("tenant_id=7", "response-content-type=a%2Fb", "uploadType=media", "_=17", "download", "a=1&a=2")
    names = ("GetObject", "PutObject", "DeleteObject", "UploadPart", "CreateMultipartUpload", "ListObjectsV2")
    for query, name, auth in product(queries, (*names, "CompleteMultipartUpload"), ("v4", "url", "v2 url")):
        yield query, f"{name} by {auth}", OPERATIONS[name].but(query=query, auth=auth)
    for query in ("prefix=c&prefix=c", "delimiter=", "marker=", "continuation-token=", "start-after=", "prefix=%2Fc"):
        yield query, "ListObjectsV2", LIST_2.but(query=query)
    for query in ("continuation-token=a", "prefix=e+", "delimiter=%2F%2F", "marker=b", "prefix=c&start-after=a"):
        yield query, "ListObjectsV2", LIST_2.but(query=query)
    for query in ("key-marker=&version-id-marker=", "version-id-marker=null", "key-marker=a&version-id-marker=null"):
        yield query, "ListObjectVersions", usual.VERSIONS.but(query=query)
    for query, name in product(("versionId=", "versionId=null", "uploadId=", "partNumber=1"), names[:3]):
        yield query, name, OPERATIONS[name].but(query=query)


def _signatures():
    for name in ("GetObject", "PutObject"):
        sent = OPERATIONS[name]
        url = sent.but(auth="url")
        spellings = {
            "no spaces": sent.but(respell=(", ", ",")),
            "more spaces": sent.but(respell=(" ", "  ")),
            "no commas": sent.but(respell=(", ", " ")),
            "no hash of the body": sent.but({"x-amz-content-sha256": None}),
            "no date": sent.but(date=()),
            "no region": sent.but(scope="/s3"),
            "no region in a URL": url.but(scope="/s3"),
            "region auto": sent.but(scope="auto/s3"),
            "other service": sent.but(scope="us-east-1/execute-api"),
            "empty token": sent.but({"x-amz-security-token": ""}),
            "wrong token": sent.but({"x-amz-security-token": "a"}),
            "unsigned x-amz header": sent.but(unsigned={"x-amz-meta-a": "b"}),
            "unsigned x-amz header with a URL": url.but(unsigned={"x-amz-meta-a": "b"}),
            "unsigned type with a URL": url.but(unsigned={"Content-Type": "a/b"}),
            "unsigned Content-MD5 with a URL": url.but(unsigned={"Content-MD5": digest_of(sent.body)}),
            "unsigned hash with a URL": url.but(unsigned={"x-amz-content-sha256": UNSIGNED}),
            "slashes not encoded": url.but(respell=("%2F", "/")),
            "added parameter": url.but(respell=("&X-Amz-Signature", "&a=1&X-Amz-Signature")),
            "no signature": url.but(respell=("&X-Amz-Signature", "&a")),
            "no lifetime": url.but(respell=("&X-Amz-Expires", "&a")),
            "other algorithm": url.but(respell=("SHA256", "SHA1")),
            "eight days": url.but(expires="691200"),
        }
        for auth in ("v4", "url", "v2", "v2 url"):
            spellings[f"usual {auth}"] = sent.but(auth=auth)
            spellings[f"old {auth}"] = sent.but(auth=auth, age_s=3600)
            spellings[f"early {auth}"] = sent.but(auth=auth, age_s=-3600)
            spellings[f"wrong secret {auth}"] = sent.but(auth=auth, key=(None, "wrong"))
            spellings[f"unknown key {auth}"] = sent.but(auth=auth, key=("nobody", None))
        yield from ((spelling, name, varied) for spelling, varied in spellings.items())


def _errors():
    for name, sent in OPERATIONS.items():
        missing = sent.but(target=sent.target.replace("{bucket}", "missing"))
        invalid = sent.but(target=sent.target.replace("{bucket}", "no%20name"))
        spellings = {
            "missing bucket": missing,
            "invalid bucket": invalid,
            "short bucket": sent.but(target=sent.target.replace("{bucket}", "ab")),
            "bucket in upper case": sent.but(target=sent.target.replace("{bucket}", "Missing")),
            "anonymous": sent.but(auth="none"),
            "anonymous and missing bucket": missing.but(auth="none"),
            "wrong secret and missing bucket": missing.but(key=(None, "wrong")),
        }
        if re.search("}/[au]", sent.target):
            spellings["missing key"] = sent.but(target=re.sub("}/[au]", "}/missing", sent.target))
        if "}/" in sent.target:
            spellings["long key"] = sent.but(target=sent.target.replace("}/", "}/" + "long/" * 210))
        if "}/a" in sent.target:
            spellings["invalid version"] = sent.but(query="versionId=7", bucket="locked")
            unknown = "versionId=11111111-1111-4111-8111-111111111111"
            spellings["missing version"] = sent.but(query=unknown, bucket="locked", then=None, shows="")
        if "{upload}" in sent.target:
            spellings["missing upload"] = sent.but(target=sent.target.replace("{upload}", "missing"))
        yield from ((spelling, name, varied) for spelling, varied in spellings.items())
    for query in ("tagging", "lifecycle", "encryption", "object-lock", "replication", "cors", "website", "acl"):
        yield "nothing configured", f"GET {query}", Sent("GET", "/{bucket}?" + query)
    for query in ("tagging", "lifecycle", "encryption", "policy"):
        yield "nothing configured", f"DELETE {query}", Sent("DELETE", "/{bucket}?" + query)
    for query, bucket in product(("retention", "legal-hold"), ("plain", "locked")):
        yield f"no lock in a {bucket} bucket", f"GET {query}", Sent("GET", "/{bucket}/a?" + query, bucket=bucket)
    for name in ("PutObjectRetention", "PutObjectLegalHold", "PutObjectLockConfiguration"):
        yield "bucket without lock", name, DOCUMENTS[name].but(bucket="plain")
    yield "bucket without lock", "PutObject", usual.LOCKED_PUT.but(bucket="plain")
    yield "date in the past", "PutObjectRetention", _edited("PutObjectRetention", "2100", "2000")
    yield (
        "suspended with lock",
        "versioning",
        _edited("PutBucketVersioning", "Enabled", "Suspended").but(bucket="locked"),
    )
    yield "wrong ETag", "CompleteMultipartUpload", _edited("CompleteMultipartUpload", ETAG, "0" * 32)
    yield "missing part", "CompleteMultipartUpload", _edited("CompleteMultipartUpload", ">1<", ">2<")
    yield "onto itself", "CopyObject", COPY.but(target=GET.target)
    yield "missing source", "CopyObject", COPY.but({"x-amz-copy-source": "{bucket}/missing"})
    yield "missing key and If-Match", "PutObject", PUT.but({"If-Match": ETAG})
    yield "missing part", "GetObject", GET.but(query="partNumber=2")
    yield "part and range", "GetObject", GET.but({"Range": "bytes=0-1"}, "partNumber=1")
    for name in ("{bucket}", "ab", "A-b", "a_b", "a..b", "-ab", "1.2.3.4", "a" * 64):
        yield f"name {name[:10]}", "CreateBucket", Sent("PUT", f"/{name}")
    for spelling, body in {"no JSON": b"{", "empty": b"", "no statement": b'{"Version":"2012-10-17"}'}.items():
        yield spelling, "PutBucketPolicy", Sent("PUT", "/{bucket}?policy", body=body)
    for method, target in product(("PATCH", "POST"), ("/{bucket}", "/{bucket}/a")):
        yield f"method {method}", target, Sent(method, target)


def _answers():
    """A header of Amazon's own is in lower case there, and MinIO capitalizes most of them, so they are left out."""
    standard = "etag|last-modified|content-(?:length|type|range)|date|location|x-amz-meta-[a-z]+"
    additional = {
        "ListBuckets": Sent("GET", "/"),
        "CreateBucket": Sent("PUT", "/{bucket}-2"),
        "range": GET.but({"Range": "bytes=0-1"}),
        "not modified": GET.but({"If-None-Match": ETAG}),
        "folders": LIST_2.but(query="delimiter=%2F&max-keys=3"),
        "folders of V1": LIST.but(query="delimiter=%2F&max-keys=3"),
        "GetObjectAcl": Sent("GET", "/{bucket}/a?acl"),
    }
    for name, sent in (OPERATIONS | additional).items():
        yield "header names", name, sent.but(then=None, shows=f"(?im)^({standard}):")
        yield "elements", name, sent.but(then=None, shows=r"<(\?xml|\w+)")
