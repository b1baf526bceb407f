"""Serves share links, which lead to an object or to an HTML page that lists a folder.

Only the bucket, the key and the download headers come from the visitor. They are turned into an S3 request on behalf of
the link's owner, so the owner's permissions apply, as with a presigned URL.

A page that is opened through a link cannot run scripts, because a script could leak the link's token.
"""

from copy import replace
from urllib.parse import quote, unquote, urlencode

from api.core.access.call import Call
from api.core.access.principal import ANONYMOUS, Principal
from api.core.operations.permissions.links import LINK_PARAMETER, Link, Links, link_path
from api.protocols.s3.auth.claims import IN_QUERY
from api.protocols.s3.auth.signing_key import ALGORITHM
from api.protocols.s3.dialect import S3Dialect
from api.protocols.s3.protocol import xml
from api.protocols.s3.protocol.address import PathStyleHost, resolve_bucket_and_key
from api.protocols.s3.protocol.request import AuthenticatedRequest, InMemoryPayload, Signature
from api.runtime.admission.request_slots import current_ticket
from api.runtime.http.conditions import CONDITION_HEADERS
from api.runtime.http.messages import NO_BODY, Headers, Request, Response, parse_query
from api.runtime.http.sandbox import sandbox_headers
from cluster.errors import TrilithError
from cluster.text import human_bytes

_FORWARDED_HEADERS = frozenset({*CONDITION_HEADERS, "if-range", "range", "origin", "referer", "user-agent"})

_PRIVATE: Headers = (
    ("cache-control", "private, no-cache"),  # caches must stop serving a link once it is revoked
    ("referrer-policy", "no-referrer"),
    ("x-robots-tag", "noindex"),
)
_WITHOUT_SCRIPTS = (("content-security-policy", "sandbox allow-downloads"),)
"""The header that disables scripts in a shared HTML page, because a script could leak the link's token."""

_PAGE_HEADERS: Headers = (
    ("content-type", "text/html; charset=utf-8"),
    ("content-security-policy", "default-src 'none'; style-src 'unsafe-inline'"),
    *_PRIVATE,
)
_STYLE = (
    ":root{color-scheme:light dark}body{font:1rem/1.5 system-ui,sans-serif;max-width:48rem;margin:2rem auto;"
    "padding:0 1rem}h1{font-size:1.4rem}h1,a{overflow-wrap:anywhere}ul{list-style:none;padding:0}"
    "li{display:flex;justify-content:space-between;gap:1rem;padding:.6rem 0;border-top:1px solid #8884}"
    "span{white-space:nowrap}"
)


class ShareLinkHandler:
    """Handles the requests that have the token of a share link in their query.

    It looks up the token in `links`, and has `s3` serve the object or the listing with the permissions of the link's
    owner. A request may specify its bucket as `BUCKET.DOMAIN` if the domain is in `domains`.
    """

    def __init__(self, links: Links, s3: S3Dialect, domains: tuple[str, ...]) -> None:
        self._links = links
        self._s3 = s3
        self._domains = domains

    async def handle(self, request: Request, root: str = "") -> Response:
        """Handle a request that has a link token (`LINK_PARAMETER`) in its query. Errors are returned as HTML pages,
        not raised. The page of a folder puts `root` before the paths of its links."""
        request.notes.operation = "OpenLink"
        try:
            return await self._serve_link(request, root)
        except TrilithError as error:
            return self.error(error, request.request_id, request.method, request.path)

    def error(self, error: TrilithError, request_id: str, method: str, path: bytes) -> Response:
        """Return the HTML page for an error."""
        return _render_error_page(self._s3.error(error, request_id, method, path))

    async def _serve_link(self, request: Request, root: str) -> Response:
        address = resolve_bucket_and_key(request.headers.get("host", ""), request.path, self._domains)
        bucket, key = ((one or b"").decode(errors="replace") for one in (address.bucket, address.key))
        query = parse_query(request.query)
        token = query.get(LINK_PARAMETER, "")
        opened = await self._links.open(bucket, token, Call(ANONYMOUS, request.deadline, request.request_id))
        if opened is None or request.method not in ("GET", "HEAD") or not opened[0].covers_key(key):
            request.notes.record_action("s3:GetObject", f"arn:aws:s3:::{bucket}/{key}")
            request.notes.record_denial("the share link is invalid, expired or revoked, or does not cover this request")
            return _render_error_page(Response(403, error_code="AccessDenied"))
        link, owner = opened
        request.notes.access_key = link.access_key
        if (ticket := current_ticket.get()) is not None:
            await ticket.admit(request, owner)
        if key[-1:] not in ("", "/"):
            version = {} if link.version is None else {"versionId": link.version}
            response = await self._send_s3_request_as_link_owner(
                request, link, owner, f"/{bucket}/{quote(key)}", version
            )
            if response.status >= 400:
                return _render_error_page(response)
            kept = tuple(one for one in response.headers if one[0] != "cache-control")
            return replace(response, headers=(*kept, *_PRIVATE, *(_WITHOUT_SCRIPTS if sandbox_headers(kept) else ())))
        listing = {"list-type": "2", "prefix": key, "delimiter": "/", "encoding-type": "url"}
        listing["continuation-token"] = query.get("after", "")
        response = await self._send_s3_request_as_link_owner(
            replace(request, method="GET"), link, owner, f"/{bucket}", listing
        )
        if response.status != 200:
            return _render_error_page(response)
        start = len(bucket) + 1 if address.virtual else 0
        return _render_folder_page(xml.parse(response.body, "ListBucketResult"), link, bucket, key, token, start, root)

    async def _send_s3_request_as_link_owner(
        self, visit: Request, link: Link, owner: Principal, path: str, query: dict[str, str]
    ) -> Response:
        headers = {name: value for name, value in visit.headers.items() if name in _FORWARDED_HEADERS}
        headers["host"] = PathStyleHost(visit.headers.get("host", ""))
        sent = replace(
            visit, path=path.encode(), query=urlencode(query).encode(), headers=headers, body=NO_BODY, length=0
        )
        # Treat the share link as a presigned URL, so that policies that restrict presigned URLs also apply to it.
        signature = Signature(IN_QUERY, ALGORITHM, link.created_s)
        return await self._s3.respond(sent, sender=AuthenticatedRequest(owner, InMemoryPayload(b""), sent, signature))


def _render_folder_page(
    listed: xml.Node, link: Link, bucket: str, folder: str, token: str, start: int, root: str
) -> Response:
    """Render the HTML page that lists a shared folder.

    The first `start` characters of each link's path are dropped, which removes the bucket if it is in the host name.
    """

    def render_row(key: str, text: str, note: str = "", more: str = "") -> str:
        path = root + link_path(bucket, key, token)[start:] + more
        return f'<li><a href="{xml.escape(path)}">{xml.escape(text)}</a><span>{note}</span></li>'

    rows = [] if folder == link.key else [render_row(folder[: folder.rfind("/", 0, -1) + 1], "Parent folder")]
    for entry in (*listed.all("CommonPrefixes"), *listed.all("Contents")):
        key, size = unquote(entry.value("Key") or entry.value("Prefix") or ""), entry.value("Size")
        if key != folder:
            rows.append(render_row(key, key[len(folder) :], "" if size is None else human_bytes(int(size))))
    if after := listed.value("NextContinuationToken"):
        rows.append(render_row(folder, "Next page", more=f"&after={quote(after, safe='')}"))
    content = f"<ul>{''.join(rows)}</ul>" if rows else "<p>This folder is empty.</p>"
    return _render_page(200, f"{bucket}/{folder}"[:-1].rpartition("/")[2] or "/", content)


def _render_error_page(failed: Response) -> Response:
    """Convert an S3 error response to an HTML page for visitors. The page does not reveal whether a link has expired or
    never existed."""
    title, advice = (
        "This link does not work",
        "The link has expired, was revoked, or is incomplete. Ask its sender for a new link.",
    )
    if failed.status == 404:
        title, advice = "There is no such file", "The shared file was deleted or renamed."
    elif failed.status >= 500:
        title, advice = "The file is not available at the moment", "Try again later."
    kept = tuple(one for one in failed.headers if one[0] in ("retry-after", "content-range"))
    return replace(_render_page(failed.status, title, f"<p>{advice}</p>"), error_code=failed.error_code).with_headers(
        kept
    )


def _render_page(status: int, title: str, content: str) -> Response:
    body = (
        '<!doctype html><html lang="en"><meta charset="utf-8">'
        f'<meta name="viewport" content="width=device-width"><title>{xml.escape(title)}</title><style>{_STYLE}</style>'
        f"<main><h1>{xml.escape(title)}</h1>{content}</main></html>"
    ).encode()
    return Response(status, _PAGE_HEADERS, body, length=len(body))
