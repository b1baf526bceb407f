"""REST routes for revocable share links (`api.core.operations.permissions.links`)."""

from typing import Annotated

import msgspec
from quart import Blueprint

from api.core.operations.permissions.links import Link
from api.protocols.rest.bodies import json_response
from api.protocols.rest.request import request, services
from api.runtime.http.messages import Response
from api.runtime.http.timestamps import iso_time
from api.runtime.openapi.operations import described

blueprint = Blueprint("links", __name__)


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


@blueprint.get("/buckets/<name:bucket>/links")
@described(action="s3:GetObject", returns=LinkList, authorized_by_view=True)
async def list_links() -> Response:
    """List the share links that have not expired."""
    found = await services.links.list_links_visible_to_caller(request.bucket, request.call, request.context)
    return json_response(200, LinkList([_link_entry(link) for link in found]))


@blueprint.post("/buckets/<name:bucket>/links")
@described(action="s3:GetObject", body=NewLink, returns=LinkEntry, status=201, authorized_by_view=True)
async def create_link() -> Response:
    """Create a share link to an object or a folder. Returns 201."""
    new = await request.read_json(NewLink, 'like {"key": "photos/", "expires_s": 86400}', "a share link")
    call, context = request.call, request.context
    link = await services.links.create(request.bucket, new.key, new.version, new.expires_s, call, context)
    return json_response(201, _link_entry(link))


@blueprint.delete("/buckets/<name:bucket>/links/<name:link>")
@described("withdraw_link", action="s3:GetObject", status=204, authorized_by_view=True)
async def revoke_link(link: str) -> Response:
    """Revoke a share link. Returns 204."""
    await services.links.revoke(request.bucket, link, request.call, request.context)
    return Response(204)


def _link_entry(link: Link) -> LinkEntry:
    times = iso_time(link.created_s * 1000), iso_time(link.expires_s * 1000) if link.expires_s else None
    owner = link.owner.rpartition("/" if "/" in link.owner else ":")[2]
    path = services.links.url_path_if_link_creator(request.bucket, link, request.call.principal)
    return LinkEntry(link.id, link.key, link.version, owner, *times, path)
