"""Signs and sends a request exactly as it is spelled, which no SDK does, and describes the outcome in one line."""

import hmac
import re
import socket
import time
from base64 import b64encode
from contextlib import closing
from dataclasses import dataclass, field, replace
from hashlib import md5, sha256
from http.client import HTTPResponse
from urllib.parse import parse_qsl, quote, unquote

CONTENT = b"0123456789"
ETAG = md5(CONTENT, usedforsecurity=False).hexdigest()
UNSIGNED = "UNSIGNED-PAYLOAD"
COMPACT = "%Y%m%dT%H%M%SZ"
HTTP_DATE = "%a, %d %b %Y %H:%M:%S GMT"

_SIGNED_IN_V2 = re.compile("acl|delete|location|partNumber|response-.*|tagging|uploadId|uploads|versionId|versions")


@dataclass(frozen=True)
class Sent:
    """A request. `{bucket}`, `{upload}`, `{version}` and `{port}` in its texts are filled in.

    A header whose value is None is left out. `auth` is `v4`, `url`, `v2`, `v2 url` or `none`. `unsigned` are headers
    that are added after signing. `respell` changes the text that carries the signature. `shows` is a pattern: what it
    finds in the response, or in the response to the request `then`, is part of the outcome.
    """

    method: str
    target: str
    headers: dict = field(default_factory=dict)
    body: bytes = b""
    auth: str = "v4"
    unsigned: dict = field(default_factory=dict)
    date: tuple = ("x-amz-date", COMPACT)
    age_s: int = 0
    expires: str = "300"
    scope: str = "us-east-1/s3"
    key: tuple = ()
    respell: tuple = ("", "")
    bucket: str = "plain"
    then: Sent | None = None
    shows: str = ""

    def but(self, headers=None, query="", **fields):
        """The same request with additional headers and parameters, or with other fields."""
        target = self.target + ("&" if "?" in self.target else "?") + query if query else self.target
        return replace(self, **{"headers": self.headers | (headers or {}), "target": target, **fields})


def digest_of(body):
    return b64encode(md5(body, usedforsecurity=False).digest()).decode()


def outcome(server, sent, number):
    """Status, error code and what the request shows. The request gets a bucket of its own with the object `a`."""
    names = {"bucket": f"bucket-{number}", "port": server.url.rpartition(":")[2]}

    def prepare(*request):
        status, text = send(server, Sent(*request), names)
        assert status in (200, 204), text
        return text

    prepare("PUT", "/{bucket}", {"x-amz-bucket-object-lock-enabled": "true"} if sent.bucket == "locked" else {})
    stored = prepare("PUT", "/{bucket}/a", {"x-amz-meta-kind": "old", "Content-Type": "text/plain"}, CONTENT)
    names["version"] = "".join(re.findall(r"(?i)x-amz-version-id: (\S+)", stored))
    for key in ("b", "c/d", "e+f", "e f") if sent.bucket == "filled" else ():
        prepare("PUT", "/{bucket}/" + quote(key), {}, key.encode())
    if sent.bucket == "public":
        statement = '{"Effect":"Allow","Principal":"*","Action":"s3:GetObject","Resource":"arn:aws:s3:::{bucket}/*"}'
        prepare("PUT", "/{bucket}?policy", {}, f'{{"Version":"2012-10-17","Statement":[{statement}]}}'.encode())
    if "upload" in sent.target:
        names["upload"] = re.findall("<UploadId>(.*?)<", prepare("POST", "/{bucket}/u?uploads"))[0]
        prepare("PUT", "/{bucket}/u?partNumber=1&uploadId={upload}", {}, CONTENT)
    status, text = send(server, sent, names)
    if status >= 400:
        return " ".join([str(status), *re.findall("<Code>(.*?)<", text)[:1]])
    if sent.then is not None:
        text = send(server, sent.then, names)[1]
    shown = re.findall(sent.shows, text) if sent.shows else []
    return " ".join([str(status), *sorted(set(shown))]).replace(names["bucket"], "BUCKET")


def send(server, sent, names):
    """The status, and the head and the body as one text."""

    def filled(text):
        return re.sub(r"\{(bucket|upload|version|port)\}", lambda found: names[found[1]], text)

    address = server.url.removeprefix("http://")
    body = filled(sent.body.decode("latin-1")).encode("latin-1")
    given = {"Host": address}
    if sent.method in ("PUT", "POST"):
        given["Content-Length"] = str(len(body))
    if sent.auth == "v4":
        given["x-amz-content-sha256"] = sha256(body).hexdigest()
    if body.lstrip(b"\xef\xbb\xbf\xff\xfe \r\n").startswith(b"<"):
        given["Content-MD5"] = digest_of(body)
    headers = {name: filled(value) for name, value in (given | sent.headers).items() if value is not None}
    key, now = sent.key or (None, None), time.gmtime(time.time() - sent.age_s)
    key = (key[0] or server.access_key, key[1] or server.secret_key)
    sign = {"v4": _sign_v4, "url": _sign_v4, "v2": _sign_v2, "v2 url": _sign_v2}.get(sent.auth)
    target = sign(sent, filled(sent.target), headers, key, now) if sign else filled(sent.target)
    if "Authorization" in headers:
        headers["Authorization"] = headers["Authorization"].replace(*sent.respell)
    else:
        target = target.replace(*sent.respell)
    lines = [f"{sent.method} {target} HTTP/1.1", *(f"{n}: {v}" for n, v in (headers | sent.unsigned).items()), "", ""]
    if headers.get("Transfer-Encoding") == "chunked":
        body = b"%x\r\n%b\r\n0\r\n\r\n" % (len(body), body)
    with socket.create_connection(("127.0.0.1", int(names["port"])), timeout=60) as connection:
        connection.sendall("\r\n".join(lines).encode(errors="surrogateescape") + body)
        with closing(HTTPResponse(connection, method=sent.method)) as response:
            response.begin()
            is_endless = "events=" in target and response.status == 200
            head = "".join(f"{name}: {value}\n" for name, value in response.getheaders())
            return response.status, f"{head}\n{'' if is_endless else response.read().decode(errors='replace')}"


def _sign_v4(sent, target, headers, key, now):
    stamp = time.strftime(COMPACT, now)
    scope = f"{stamp[:8]}/{sent.scope}/aws4_request"
    if sent.auth == "v4" and sent.date:
        headers[sent.date[0]] = time.strftime(sent.date[1], now)
    signed = {name.lower(): " ".join(value.split()) for name, value in headers.items() if name != "Content-Length"}
    listed = ";".join(sorted(signed))
    if sent.auth == "url":
        own = {"Algorithm": "AWS4-HMAC-SHA256", "Credential": f"{key[0]}/{scope}", "Date": stamp}
        own |= {"Expires": sent.expires, "SignedHeaders": listed}
        target += "&" if "?" in target else "?"
        target += "&".join(f"X-Amz-{name}={quote(value, safe='')}" for name, value in own.items())
    path, _, query = target.partition("?")
    pairs = [(quote(name, safe=""), quote(value, safe="")) for name, value in parse_qsl(query, keep_blank_values=True)]
    payload = signed.get("x-amz-content-sha256", UNSIGNED if sent.auth == "url" else sha256(sent.body).hexdigest())
    lines = [sent.method, quote(unquote(path, errors="surrogateescape"), errors="surrogateescape")]
    lines += ["&".join(map("=".join, sorted(pairs))), *(f"{name}:{signed[name]}" for name in sorted(signed))]
    canonical = "\n".join([*lines, "", listed, payload]).encode(errors="surrogateescape")
    secret = f"AWS4{key[1]}".encode()
    for part in (*scope.split("/"), f"AWS4-HMAC-SHA256\n{stamp}\n{scope}\n{sha256(canonical).hexdigest()}"):
        secret = hmac.digest(secret, part.encode(), "sha256")
    if sent.auth == "url":
        return f"{target}&X-Amz-Signature={secret.hex()}"
    headers["Authorization"] = (
        f"AWS4-HMAC-SHA256 Credential={key[0]}/{scope}, SignedHeaders={listed}, Signature={secret.hex()}"
    )
    return target


def _sign_v2(sent, target, headers, key, now):
    end = str(int(time.time()) - sent.age_s + 300)
    if sent.auth == "v2" and sent.date:
        name, form = ("Date", HTTP_DATE) if sent.date == Sent.date else sent.date
        headers[name] = time.strftime(form, now)
    path, _, query = target.partition("?")
    covered = sorted(unquote(item) for item in query.split("&") if _SIGNED_IN_V2.fullmatch(item.partition("=")[0]))
    lines = [sent.method, headers.get("Content-MD5", ""), headers.get("Content-Type", "")]
    lines += [headers.get("Date", "") if sent.auth == "v2" else end]
    lines += [f"{name}:{value}" for name, value in sorted(headers.items()) if name.startswith("x-amz-")]
    text = "\n".join([*lines, f"{path}?{'&'.join(covered)}" if covered else path])
    signature = b64encode(hmac.digest(key[1].encode(), text.encode(), "sha1")).decode()
    if sent.auth == "v2":
        headers["Authorization"] = f"AWS {key[0]}:{signature}"
        return target
    return f"{target}{'&' if query else '?'}AWSAccessKeyId={key[0]}&Expires={end}&Signature={quote(signature, safe='')}"
