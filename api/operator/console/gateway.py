"""Forwards the requests of a signed-in browser to the APIs of this process, with the credentials of the session.

| path under `/console/api` | forwarded to |
|---|---|
| `/rest/buckets...` | the REST API; requests for the content of objects are refused |
| `/operator/traffic`, `/operator/events` | the samples for charts, and the recent events |
| `/operator/...`, such as `/operator/status` | the operator port |
| `/operator/targets...`, `/operator/notifications/...` | the operator port |
| `/s3/BUCKET?cors`, `/s3/BUCKET/KEY?tagging` and the other `_S3_SUBRESOURCES` | the S3 API, with JSON instead of XML |
| `/iam` | the IAM API, with JSON instead of form parameters and XML |

Each API authenticates and authorizes the request as if the browser had sent the credentials itself.
"""

import re
import time
from collections.abc import Awaitable, Callable, Mapping
from copy import replace
from dataclasses import dataclass
from typing import Any
from urllib.parse import urlencode

import msgspec

from api.core.access.bearer import SESSION_HEADER
from api.operator.console.documents import to_json, to_xml
from api.operator.console.navigation import Navigation
from api.operator.console.signing import SessionKey, sign_with_session_key
from api.operator.console.zips.downloads import ZipDownloads
from api.protocols.iam.dialect import BODY_BYTES_MAX
from api.protocols.iam.protocol.responses import VERSIONS
from api.protocols.rest.bodies import json_response, read_small_body
from api.protocols.s3.protocol import xml
from api.runtime.http.messages import Handler, Request, Response, parse_query
from cluster.errors import Refused
from cluster.limits import MIB
from cluster.text import decode_json
from trilith._protocol.schema import ErrorBody

_S3_BODY_BYTES_MAX = 4 * MIB
"""The size limit of a JSON body for the S3 API. It fits a request that deletes 1,000 keys of 1,024 bytes, some with
JSON escapes."""

_OBJECT_PATH = re.compile(rb"(/buckets/[^/]*)?/objects/")

_DROPPED_HEADERS = frozenset({"authorization", "cache-control", "cookie", "origin", "referer", SESSION_HEADER})
"""The request headers that are not forwarded. `cache-control` is listed because browsers add it to conditional
requests, and an upload would store it with the object."""

_S3_SUBRESOURCES = {
    "cors": ("CORSConfiguration", "CORSConfiguration"),
    "delete": ("Delete", "DeleteResult"),
    "ownershipControls": ("OwnershipControls", "OwnershipControls"),
    "publicAccessBlock": ("PublicAccessBlockConfiguration", "PublicAccessBlockConfiguration"),
    "tagging": ("Tagging", "Tagging"),
}
"""The S3 subresources that the console needs and the REST API lacks. Maps each query parameter to the root XML elements
of the request and the response."""


@dataclass(frozen=True, slots=True)
class ApiGateway:
    """Forwards console requests to the API handlers of this process."""

    rest_api: Handler
    operator_api: Handler
    s3_api: Handler
    iam_api: Handler
    zips: ZipDownloads
    links_api: Callable[[Request, str], Awaitable[Response]]
    navigation: Navigation

    async def forward_to_rest_api(self, request: Request, path: bytes, key: SessionKey) -> Response:
        """Forward a request to the REST API.

        Raises Refused (InvalidArgument) for a request that reads the content of an object.
        """
        is_content = request.method == "GET" and _OBJECT_PATH.match(path)
        if is_content and "metadata" not in parse_query(request.query):
            raise Refused("InvalidArgument", "the console does not return the content of objects; create a link")
        return await self.rest_api(_with_session_key(request, path, key))

    async def list_places(self, request: Request, key: SessionKey) -> Response:
        """Return the buckets and folders that the session may use."""
        return await self.navigation.list_places(_with_session_key(request, request.path, key))

    async def describe_folder(self, request: Request, key: SessionKey) -> Response:
        """Return the pages and actions that the session may use in a folder."""
        return await self.navigation.describe_folder(_with_session_key(request, request.path, key))

    async def list_setting_changes(self, request: Request, key: SessionKey) -> Response:
        """Return the actions with which the session may change a bucket's settings."""
        return await self.navigation.list_setting_changes(_with_session_key(request, request.path, key))

    async def plan_zip_download(self, request: Request, key: SessionKey) -> Response:
        """Return a summary of the zip file for the selected objects, and a ticket for downloading the file."""
        return await self.zips.plan_download(_with_session_key(request, request.path, key))

    async def download_zip(self, request: Request, key: SessionKey) -> Response:
        """Stream the zip file for a download ticket that `plan_zip_download` has issued."""
        return await self.zips.download(_with_session_key(request, request.path, key))

    async def forward_to_operator_api(self, request: Request, path: bytes, key: SessionKey) -> Response:
        """Forward a request to the API of the operator port."""
        return await self.operator_api(_with_session_key(request, path, key))

    async def forward_s3(self, request: Request, path: bytes, key: SessionKey) -> Response:
        """Forward a request to the S3 API, converting its JSON body to XML and the response back to JSON.

        Raises Refused: NoSuchPath for a subresource that is not in `_S3_SUBRESOURCES`, and MalformedJSON or
        EntityTooLarge for a bad body.
        """
        part = next((name for name in parse_query(request.query) if name in _S3_SUBRESOURCES), None)
        if part is None:
            raise Refused(
                "NoSuchPath",
                f"the console forwards S3 requests only for these subresources: {', '.join(_S3_SUBRESOURCES)}",
            )
        sent, returned = _S3_SUBRESOURCES[part]
        body = b""
        if request.method in ("POST", "PUT"):
            given = await _read_json_object(request, _S3_BODY_BYTES_MAX)
            body = xml.document(sent, [to_xml(name, value) for name, value in given.items()])
        response = await self.s3_api(sign_with_session_key(replace(request, path=path), key, "s3", body, time.time()))
        if response.status >= 400:
            return _xml_error_to_json(response, "Error", request.request_id)
        etag = [header for header in response.headers if header[0] == "etag"]
        return json_response(200, to_json(xml.parse(response.body, returned)) if response.body else None, *etag)

    async def forward_iam(self, request: Request, key: SessionKey) -> Response:
        """Forward a request to the IAM API. The body is a JSON object with the action and its parameters.

        Raises Refused (MalformedJSON, EntityTooLarge) if the body is invalid or too large.
        """
        given = await _read_json_object(request, BODY_BYTES_MAX)
        action = given.get("Action")
        if not all(isinstance(value, str) for value in (action, *given.values())):
            raise Refused(
                "MalformedJSON",
                "the body must be a JSON object with an Action and its parameters, and all values must be strings",
            )
        form = urlencode({"Version": VERSIONS["iam"], **given}).encode()
        post = replace(request, method="POST", path=b"/", query=b"")
        response = await self.iam_api(sign_with_session_key(post, key, "iam", form, time.time()))
        if response.status >= 400:
            return _xml_error_to_json(response, "ErrorResponse", request.request_id)
        result = xml.parse(response.body, f"{action}Response").find(f"{action}Result")
        return json_response(200, None if result is None else to_json(result))


def _with_session_key(request: Request, path: bytes, key: SessionKey) -> Request:
    headers: Mapping[str, str] = {
        name: value for name, value in request.headers.items() if name not in _DROPPED_HEADERS
    }
    authorization = f"Bearer {key.access_key}:{key.secret_key}"
    return replace(request, path=path, headers={**headers, **key.headers, "authorization": authorization})


async def _read_json_object(request: Request, bytes_max: int) -> dict[str, Any]:
    """Read the request body as a JSON object.

    Raises Refused (MalformedJSON, EntityTooLarge) if the body is invalid or too large.
    """
    body = await read_small_body(request, bytes_max)
    try:
        return decode_json(body, dict[str, Any])
    except ValueError as error:
        raise Refused("MalformedJSON", f"the body is not a JSON object ({error})") from None


def _xml_error_to_json(response: Response, root: str, request_id: str) -> Response:
    """Convert an XML error response to the JSON error format of the REST API."""
    found = xml.parse(response.body, root)
    error = found.find("Error") or found
    code = error.value("Code") or response.error_code
    body = msgspec.json.encode(ErrorBody(code, error.value("Message") or "", request_id))
    headers = (("content-type", "application/json"), ("x-error-code", code))
    return Response(response.status, headers, body, length=len(body), error_code=response.error_code)
