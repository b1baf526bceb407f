"""Users and access keys on the operator port, as JSON. Needs the root key:

    GET /users?after=&limit=&details=  pages by name, with access keys; details=true: with rights, expiry and last use
    POST /users                        {name, id?, display_name?, email?, and the fields of a key}: 201
    PUT /users/{name}                  {buckets, rights}: 204; replaces the rights of a user that was added with some
    DELETE /users/{name}               204; also deletes its keys, but not its buckets
    POST /users/{name}/keys            {access_key?, secret_key?, expires?, description?, buckets?, rights?, policy?}:
                                       201
    PUT /keys/{access_key}             {active?, expires?}: 204; expires null: never
    DELETE /keys/{access_key}          204

Keys and ids that are not given are generated. Only the response to that request has the generated secret. A user with
`buckets` and `rights` may do that and nothing else, and a key with them, or with the policy document `policy`, may do
that part of what its user may.
"""

import time
from collections.abc import Awaitable, Callable
from urllib.parse import unquote_to_bytes

import msgspec

from api.access.call import Call
from api.access.identities import user_arn
from api.access.principal import Context, Principal, common_facts
from api.access.rights import Rights, rights_on
from api.http.messages import Request, Response, parse_query
from api.http.timestamps import iso_time, parse_iso_ms
from api.native.bodies import json_response, read_whole
from api.native.errors import no_route
from api.native.headers import idempotency_key, known_parameters, page_limit
from api.operations.users import NewKey, NewUser, Users
from api.operator.schema import (
    DetailedUserEntry,
    KeyAdded,
    KeyBody,
    KeyChange,
    UserBody,
    UserChange,
    UserEntry,
    UserPage,
)
from api.operator.user_details import KEYS_MAX, read_details
from cluster.errors import Refused, TrilithError
from cluster.identity import Credentials
from cluster.limits import LIST_LIMIT_MAX, Limits
from cluster.text import decode_json
from metaraft.protocol.client import AccessMetadata

PREFIXES = (b"/users", b"/keys")
"""Prefixes of all paths of this module."""

type Handler = Callable[[Request, str, Call], Awaitable[Response]]


class UserHandlers:
    """Handles requests on users."""

    def __init__(self, users: Users, meta: AccessMetadata, limits: Limits) -> None:
        self._users = users
        self._meta = meta
        self._limits = limits

    async def handle(self, request: Request, principal: Principal) -> Response:
        """The response to a request of root. Raises TrilithErrors."""
        headers = request.headers
        methods, raw_name = self._route(request.path)
        if request.method not in methods:
            raise no_route(request, methods, PREFIXES)
        request.notes.action, handler = methods[request.method]
        call = Call(principal, request.deadline, request.request_id, idempotency_key(headers), notes=request.notes)
        known = ("limit", "after", "details") if request.method == "GET" else ()
        known_parameters(parse_query(request.query), *known)
        name = unquote_to_bytes(raw_name).decode("utf-8", "replace")  # names are ASCII: any other is not found
        return await handler(request, name, call)

    def _route(self, path: bytes) -> tuple[dict[str, tuple[str, Handler]], bytes]:
        """The methods of a path with their actions for the audit log, and the name in it, still percent-encoded."""
        match path.split(b"/")[1:]:
            case [b"users"]:
                return {"GET": ("iam:ListUsers", self._list), "POST": ("iam:CreateUser", self._add)}, b""
            case [b"users", name]:
                return {"PUT": ("iam:PutUserPolicy", self._change), "DELETE": ("iam:DeleteUser", self._remove)}, name
            case [b"users", name, b"keys"]:
                return {"POST": ("iam:CreateAccessKey", self._add_key)}, name
            case [b"keys", access_key]:
                return {
                    "PUT": ("iam:UpdateAccessKey", self._change_key),
                    "DELETE": ("iam:DeleteAccessKey", self._remove_key),
                }, access_key
            case _:
                return {}, b""

    async def _list(self, request: Request, _name: str, call: Call) -> Response:
        query = parse_query(request.query)
        if query.get("details", "false") not in ("true", "false"):
            raise Refused("InvalidArgument", f"details is {query['details'][:40]!r}; true and false are allowed")
        found = await self._users.list(query.get("after", ""), page_limit(query, LIST_LIMIT_MAX), call)
        detailed, more, keys = query.get("details") == "true", found.more, 0
        entries: list[UserEntry] = []
        for user, access_keys in found.users:
            created = iso_time(user.created_ms)
            facts = (user.name, user.canonical_id, user.display_name, user.email, created, access_keys, user_arn(user))
            if not detailed:
                entries.append(UserEntry(*facts))
                continue
            keys += len(access_keys)
            if entries and keys > KEYS_MAX:
                more = True
                break
            details = await read_details(self._meta, user, access_keys, call)
            entries.append(DetailedUserEntry(*facts, rights=details.rights, keys=details.keys))
        return _json(200, UserPage(entries, entries[-1].name if more and entries else None))

    async def _add(self, request: Request, _name: str, call: Call) -> Response:
        body = await self._body(request, UserBody)
        request.notes.resource = f"/users/{body.name}"
        rights = _rights(body)
        new = NewUser(body.name, _new_key(body, None), body.id, body.display_name, body.email, rights)
        user, key = await self._users.add(new, call)
        added = {"name": user.name, "id": user.canonical_id, "display_name": user.display_name, "email": user.email}
        return _key_added(key, body, rights, **added, arn=user_arn(user))

    async def _change(self, request: Request, name: str, call: Call) -> Response:
        body = await self._body(request, UserChange)
        await self._users.set_rights(name, rights_on(body.buckets, body.rights), call)
        return Response(204)

    async def _add_key(self, request: Request, name: str, call: Call) -> Response:
        body = await self._body(request, KeyBody)
        rights = _rights(body)
        key = await self._users.add_key(name, _new_key(body, rights), call)
        request.notes.resource = f"/users/{name}/keys/{key.access_key}"
        warning = rights and await self._warning(request, name, key.access_key, rights, call)
        return _key_added(key, body, rights, user=name, warning=warning or None)

    async def _warning(self, request: Request, name: str, access_key: str, rights: Rights, call: Call) -> str:
        """Why a new key cannot use all its rights; empty if it can."""
        context = Context(request.client, lambda: common_facts(request, time.time()))
        try:
            lacking = await self._users.lacking_rights(access_key, rights, call, context)
        except TrilithError as error:  # the key exists, and only this response has its secret
            return f"could not check that {name} has these rights: {error.code}"
        if not lacking:
            return ""
        return (
            f"a key may only do what its user may, and {name} lacks (at least in part) {'; '.join(map(str, lacking))}."
            " `trilith user set` or a policy of the bucket gives a user rights"
        )

    async def _change_key(self, request: Request, name: str, call: Call) -> Response:
        change = await self._body(request, KeyChange)
        expires_ms = None if change.expires is msgspec.UNSET else _expires_ms(change.expires)
        await self._users.change_key(name, call, active=change.active, expires_ms=expires_ms)
        return Response(204)

    async def _remove(self, _request: Request, name: str, call: Call) -> Response:
        await self._users.remove(name, call)
        return Response(204)

    async def _remove_key(self, _request: Request, name: str, call: Call) -> Response:
        await self._users.remove_key(name, call)
        return Response(204)

    async def _body[T: msgspec.Struct](self, request: Request, shape: type[T]) -> T:
        raw = await read_whole(request, self._limits.json_body_bytes_max)
        try:
            return decode_json(raw or b"{}", shape)
        except ValueError as error:
            fields = ", ".join(shape.__struct_fields__)
            raise Refused("MalformedJSON", f"the body is not valid ({error}); its fields are {fields}") from None


def _json(status: int, value: object) -> Response:
    return json_response(status, value, ("cache-control", "no-store"))


def _rights(body: KeyBody) -> Rights | None:
    return rights_on(body.buckets, body.rights) if body.buckets or body.rights else None


def _new_key(body: KeyBody, rights: Rights | None) -> NewKey:
    if body.policy is not None and rights is not None:
        raise Refused("InvalidArgument", "a key has either buckets and rights, or a policy")
    policy = "" if body.policy is None else msgspec.json.encode(body.policy).decode()
    return NewKey(body.access_key, body.secret_key, _expires_ms(body.expires), body.description, rights, policy)


def _expires_ms(text: str | None) -> int:
    """When a key expires, 0 for None. Raises Refused (InvalidArgument)."""
    if text is None:
        return 0
    expires_ms = parse_iso_ms(text)
    if expires_ms is None or expires_ms <= time.time() * 1000:
        raise Refused("InvalidArgument", f"expires is {text[:40]!r}; it must be a later time such as 2030-01-31T12:00Z")
    return expires_ms


def _key_added(key: Credentials, body: KeyBody, rights: Rights | None, **fields: str | None) -> Response:
    """The response with a new key. It has the secret only if that was generated here."""
    added = KeyAdded(
        access_key=key.access_key,
        secret_key=key.secret_key if body.secret_key is None else None,
        expires=body.expires and iso_time(_expires_ms(body.expires)),
        rights=None if rights is None else str(rights),
        **fields,
    )
    return _json(201, added)
