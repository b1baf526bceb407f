"""REST handlers for revocable share links (`api.core.operations.permissions.links`)."""

from typing import Annotated

import msgspec

from api.core.operations.permissions.links import Link, Links
from api.protocols.rest.bodies import json_response
from api.protocols.rest.request import RestRequest, RouteTable
from api.runtime.http.messages import Response
from api.runtime.http.timestamps import iso_time
from api.runtime.openapi.operations import described


class NewLink(msgspec.Struct, forbid_unknown_fields=True):
    """The request body that creates a share link. A `key` that is empty or ends with a slash shares a folder. If
    `expires_s` is 0, the link never expires."""

    key: str
    expires_s: Annotated[int, msgspec.Meta(ge=0, le=100 * 366 * 86400)]
    version: str | None = None


class LinkEntry(msgspec.Struct):
    """A share link. Its URL is any address of the object port followed by `path`. Only the access key that created the
    link gets the `path`."""

    id: str
    key: str
    version: str | None
    owner: str
    created: str
    expires: str | None
    path: str | None


class LinkList(msgspec.Struct):
    """The caller's share links in a bucket. A caller who may change the bucket's policy gets all links."""

    links: list[LinkEntry]


class LinkHandlers:
    """REST handlers for share links. Each handler does an additional authorization that depends on the link."""

    def __init__(self, links: Links) -> None:
        self._links = links

    def routes(self) -> RouteTable:
        """Return the routes of these handlers."""
        return {
            "links": {"GET": ("s3:GetObject", self.all, ()), "POST": ("s3:GetObject", self.post, ())},
            "link": {"DELETE": ("s3:GetObject", self.delete, ())},
        }

    @described("list_links", returns=LinkList)
    async def all(self, request: RestRequest) -> Response:
        """List the share links that have not expired."""
        found = await self._links.list_links_visible_to_caller(request.bucket, request.call, request.context)
        return json_response(200, LinkList([self._link_entry(request, link) for link in found]))

    @described("create_link", body=NewLink, returns=LinkEntry, status=201)
    async def post(self, request: RestRequest) -> Response:
        """Create a share link to an object or a folder. Returns 201."""
        new = await request.json(NewLink, 'like {"key": "photos/", "expires_s": 86400}', "a share link")
        call, context = request.call, request.context
        link = await self._links.create(request.bucket, new.key, new.version, new.expires_s, call, context)
        return json_response(201, self._link_entry(request, link))

    @described("withdraw_link", status=204)
    async def delete(self, request: RestRequest) -> Response:
        """Revoke a share link. Returns 204."""
        await self._links.revoke(request.bucket, request.label, request.call, request.context)
        return Response(204)

    def _link_entry(self, request: RestRequest, link: Link) -> LinkEntry:
        times = iso_time(link.created_s * 1000), iso_time(link.expires_s * 1000) if link.expires_s else None
        owner = link.owner.rpartition("/" if "/" in link.owner else ":")[2]
        path = self._links.url_path_if_link_creator(request.bucket, link, request.call.principal)
        return LinkEntry(link.id, link.key, link.version, owner, *times, path)
