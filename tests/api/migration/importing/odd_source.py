"""An S3 store with one bucket that answers as a test wants it: ETags that are no MD5, wrong bytes, wrong order."""

import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from email.message import Message
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import parse_qs, quote, unquote, urlsplit

from api.protocols.s3.protocol import xml
from trilith._client.settings import ConnectionSettings


@dataclass
class Stored:
    """An object. `broken`: this many responses end in the middle of the body; `later`: the bytes after
    `changes_after` responses; `first_part_bytes`: the size of part 1, while other numbers get the
    error `part_error`; `parts`: what it serves by number; `listed_etag`: its ETag in the listing of versions."""

    body: bytes
    etag: str
    headers: dict[str, str] = field(default_factory=dict)
    broken: int = 0
    later: bytes | None = None
    changes_after: int = 1
    first_part_bytes: int = 0
    part_error: str = ""
    parts: tuple[bytes, ...] = ()
    listed_etag: str | None = None


@dataclass
class Asked:
    """A request. `target` is as in the request line."""

    method: str
    target: str
    bucket: str
    key: str
    query: dict[str, list[str]]
    headers: Message


type Answer = tuple[int, bytes, dict[str, str]]


def refusal(status: int, code: str, headers: dict[str, str] | None = None, **elements: str) -> Answer:
    inner = [xml.element(name, text) for name, text in {"Code": code, **elements}.items()]
    return status, xml.document("Error", inner), headers or {}


def listing(objects: dict[str, Stored], *, has_versions: bool) -> bytes:
    versions = [
        xml.group(
            "Version" if has_versions else "Contents",
            xml.element("Key", quote(key)),
            xml.element("VersionId", "null"),
            xml.element("LastModified", "2026-01-01T00:00:00.000Z"),
            xml.element(
                "ETag", f'"{found.listed_etag if has_versions and found.listed_etag is not None else found.etag}"'
            ),
            xml.element("Size", len(found.body)),
        )
        for key, found in objects.items()
    ]
    return xml.document("ListVersionsResult", [xml.element("EncodingType", "url"), *versions])


@contextmanager
def odd_source(
    objects: dict[str, Stored], *, has_versions: bool = True, instead: Callable[[Asked], Answer | None] = lambda _: None
) -> Iterator[ConnectionSettings]:
    """Serve the objects in every bucket, listed in the order of the dict. Ranges work. `instead` may answer first."""

    class Handler(BaseHTTPRequestHandler):
        protocol_version = "HTTP/1.1"
        disable_nagle_algorithm = True  # else each body waits for the delayed acknowledgement of its head

        def do_GET(self) -> None:
            assert "SECRET" not in str(self.headers)
            url = urlsplit(self.path)
            query = parse_qs(url.query, keep_blank_values=True)
            bucket, _, key = unquote(url.path)[1:].partition("/")
            if answer := instead(Asked(self.command, self.path, bucket, key, query, self.headers)):
                self.answer(*answer)
            elif "versions" in query and not has_versions:
                self.answer(501, xml.document("Error", [xml.element("Code", "NotImplemented")]))
            elif "versions" in query or "list-type" in query:
                prefix = query.get("prefix", [""])[0]
                self.answer(
                    200,
                    listing(
                        {key: each for key, each in objects.items() if key.startswith(prefix)},
                        has_versions=has_versions,
                    ),
                )
            elif "versioning" in query:
                self.answer(200, xml.document("VersioningConfiguration", []))
            elif "partNumber" in query and (found := objects[key]).part_error:
                if query["partNumber"] == ["1"]:
                    self.answer(206, found.body[: found.first_part_bytes], {"x-amz-mp-parts-count": "2"})
                else:
                    self.answer(416, xml.document("Error", [xml.element("Code", found.part_error)]))
            elif "partNumber" in query and found.parts:
                count = {"x-amz-mp-parts-count": str(len(found.parts))}
                self.answer(206, found.parts[int(query["partNumber"][0]) - 1], count | found.headers)
            elif key in objects and self.headers.get("If-Match", f'"{objects[key].etag}"') != f'"{objects[key].etag}"':
                self.answer(*refusal(412, "PreconditionFailed"))
            elif key in objects:
                self.object(objects[key])
            else:
                self.answer(404, xml.document("Error", [xml.element("Code", "NoSuchConfiguration")]))

        do_HEAD = do_GET  # noqa: N815 - named by http.server

        def object(self, found: Stored) -> None:
            start, end = 0, len(found.body)
            if (given := self.headers.get("Range")) is not None:
                first, _, last = given.removeprefix("bytes=").partition("-")
                start, end = int(first), int(last) + 1
            body = found.body[start:end]
            if self.command == "HEAD":
                self.answer(200, body, {"ETag": f'"{found.etag}"', "Last-Modified": "Thu, 01 Jan 2026 00:00:00 GMT"})
                return
            found.changes_after -= 1
            if found.later is not None and found.changes_after == 0:
                found.body = found.later
            is_broken, found.broken = found.broken > 0, found.broken - 1
            headers = {"ETag": f'"{found.etag}"', "Content-Type": "text/plain", **found.headers}
            self.answer(200 if given is None else 206, body, headers, sent=len(body) // 2 if is_broken else None)

        def answer(
            self, status: int, body: bytes, headers: dict[str, str] | None = None, *, sent: int | None = None
        ) -> None:
            self.send_response(status)
            for name, value in {**(headers or {}), "Content-Length": str(len(body))}.items():
                self.send_header(name, value)
            self.end_headers()
            self.wfile.write(b"" if self.command == "HEAD" else body[:sent])
            self.close_connection = self.close_connection or sent is not None

        def log_message(self, *_: object) -> None:
            pass

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        server.daemon_threads = True
        thread = threading.Thread(target=server.serve_forever, kwargs={"poll_interval": 0.01})
        thread.start()
        try:
            yield ConnectionSettings(f"http://127.0.0.1:{server.server_port}", "AK", "SECRET")
        finally:
            server.shutdown()
            thread.join()
