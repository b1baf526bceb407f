"""The routes of the web console, at `/console/` on the operator port.

Requests to `/console/api/` must have the header `x-console`. A page of another origin can send that header only if a
CORS preflight request allows it, and the console allows none. Other sites therefore cannot use a session (cross-site
request forgery). The cookie's SameSite attribute is not enough, because another port of this host is a different origin
but the same site.

The console's pages run only the console's own scripts. Its origin serves the content of objects only inside a zip file
or in the sandbox of `relay_object`.
"""

from collections.abc import Iterable
from copy import replace
from urllib.parse import quote

from hypercorn.typing import HTTPScope
from quart import Blueprint, ResponseReturnValue, g
from werkzeug import datastructures

from api.operator.console.gateway import ApiGateway
from api.operator.console.issuers import IssuerSignIn
from api.operator.console.links import PresignedLinks
from api.operator.console.passwords import PasswordSignIn
from api.operator.console.relay import RELAY_PATH, relay_object
from api.operator.console.sessions import Sessions
from api.operator.request import request
from api.protocols.rest.errors import error_response
from api.runtime.http.messages import Headers, Response
from api.runtime.http.quart_adapter import ANY_METHOD, AdaptedResponse, to_quart_response
from cluster.errors import Refused, TrilithError
lazy from api.operator.console.files import file_response


def is_console_path(path: bytes) -> bool:
    """Return whether a path belongs to the console or redirects to it. `console_blueprint` has a route for every such
    path."""
    return path in (b"/", b"/login", b"/oauth_callback") or path.startswith((b"/console", b"/browser"))


def console_blueprint(
    sessions: Sessions, issuers: IssuerSignIn, ldap: PasswordSignIn, gate: ApiGateway, links: PresignedLinks
) -> Blueprint:
    """Return a blueprint with all routes of the console. Static pages are public, and API calls require a session."""
    blueprint = Blueprint("console", __name__)
    blueprint.register_blueprint(_api_blueprint(sessions, issuers, ldap, gate, links), url_prefix="/console/api")

    @blueprint.route("/", methods=ANY_METHOD)
    @blueprint.route("/console", methods=ANY_METHOD)
    @blueprint.route("/login", methods=ANY_METHOD)
    async def redirect() -> ResponseReturnValue:
        return "", 302, {"location": sessions.address.redirect_location(request.message)}

    @blueprint.route("/browser<rest:path>", methods=ANY_METHOD)
    async def redirect_minio_bucket_url(path: str) -> ResponseReturnValue:
        """Redirect a bookmark of MinIO's console, `/browser/BUCKET`, to the page of that bucket."""
        bucket = quote(path.lstrip("/").partition("/")[0])
        return "", 302, {"location": f"{sessions.address.redirect_location(request.message)}#/buckets/{bucket}"}

    @blueprint.route("/oauth_callback", methods=ANY_METHOD)
    async def redirect_oauth_callback() -> ResponseReturnValue:
        """Redirect MinIO's OAuth callback URL to the console, so that users of MinIO can keep the redirect URI that
        they registered at their identity provider."""
        return "", 302, {"location": f"console/?{quote(request.message.query, safe='%&=+')}"}

    @blueprint.post("/console/zip")
    async def download_zip() -> ResponseReturnValue:
        """The page submits its form to a hidden frame, from which it reads the message of an error."""
        try:
            response = await gate.download_zip(request.message, await sessions.session_key(request.message))
        except TrilithError as error:
            response = error_response(error, request.message.request_id)
        return to_quart_response(response.with_headers(_security_headers("", may_be_framed=True)))

    @blueprint.get(f"{RELAY_PATH}/<rest:_path>")
    async def relayed(_path: str) -> ResponseReturnValue:
        return to_quart_response(await relay_object(gate.s3_api, gate.links_api, request.message))

    @blueprint.route("/console<rest:_path>", methods=ANY_METHOD)
    async def page(_path: str) -> ResponseReturnValue:
        return to_quart_response(file_response(request.message, request.path.removeprefix("/console/")))

    @blueprint.after_request
    async def protect(response: AdaptedResponse) -> AdaptedResponse:
        object_origins = " ".join(links.object_port_origins(request.message))
        response.headers = datastructures.Headers(_with_security_headers(response.headers, object_origins))
        return response

    return blueprint


def _api_blueprint(
    sessions: Sessions, issuers: IssuerSignIn, ldap: PasswordSignIn, gate: ApiGateway, links: PresignedLinks
) -> Blueprint:
    """Return a blueprint with the routes under `/console/api`, which only the console's own pages may call."""
    blueprint = Blueprint("api", __name__)
    blueprint.register_blueprint(_session_blueprint(sessions, gate, links))

    @blueprint.before_request
    async def refuse_other_origins() -> None:
        if "x-console" not in request.headers or request.headers.get("sec-fetch-site", "same-origin") != "same-origin":
            raise Refused("AccessDenied", "only pages of the console may send this request")

    @blueprint.get("/issuers")
    async def list_issuers() -> ResponseReturnValue:
        return to_quart_response(issuers.list_issuers())

    @blueprint.post("/issuers/begin")
    async def begin_sign_in() -> ResponseReturnValue:
        return to_quart_response(await issuers.begin(request.message))

    @blueprint.post("/issuers/finish")
    async def finish_sign_in() -> ResponseReturnValue:
        return to_quart_response(await issuers.finish(request.message))

    @blueprint.get("/ldap")
    async def offer_ldap() -> ResponseReturnValue:
        return {"offered": ldap.users.is_configured}

    @blueprint.post("/ldap")
    async def sign_in_by_ldap() -> ResponseReturnValue:
        return to_quart_response(await ldap.sign_in(request.message))

    @blueprint.post("/session<subpath:_ignored>")
    async def sign_in(_ignored: str) -> ResponseReturnValue:
        return to_quart_response(await sessions.sign_in(request.message))

    @blueprint.get("/session<subpath:_ignored>")
    async def show_session(_ignored: str) -> ResponseReturnValue:
        return to_quart_response(await sessions.describe_session(request.message))

    @blueprint.delete("/session<subpath:_ignored>")
    async def sign_out(_ignored: str) -> ResponseReturnValue:
        return to_quart_response(await sessions.sign_out(request.message))

    @blueprint.route("/session<subpath:_ignored>", methods=ANY_METHOD)
    async def wrong_method(_ignored: str) -> ResponseReturnValue:
        raise Refused("MethodNotAllowed", "allowed: DELETE, GET, POST", detail={"allow": "DELETE, GET, POST"})

    return blueprint


def _session_blueprint(sessions: Sessions, gate: ApiGateway, links: PresignedLinks) -> Blueprint:
    """Return a blueprint with the routes that require a session. Handlers find the session's credentials in `g.key`."""
    blueprint = Blueprint("gate", __name__)

    @blueprint.before_request
    async def open_session() -> None:
        g.key = await sessions.session_key(request.message)

    @blueprint.route("/rest<subpath:path>", methods=ANY_METHOD)
    async def rest(path: str) -> ResponseReturnValue:
        return to_quart_response(await gate.forward_to_rest_api(request.message, path.encode("latin-1"), g.key))

    @blueprint.route("/operator<subpath:path>", methods=ANY_METHOD)
    async def operator(path: str) -> ResponseReturnValue:
        return to_quart_response(await gate.forward_to_operator_api(request.message, path.encode("latin-1"), g.key))

    @blueprint.route("/s3<subpath:path>", methods=ANY_METHOD)
    async def s3(path: str) -> ResponseReturnValue:
        return to_quart_response(await gate.forward_s3(request.message, path.encode("latin-1"), g.key))

    @blueprint.post("/iam<subpath:_ignored>")
    async def iam(_ignored: str) -> ResponseReturnValue:
        return to_quart_response(await gate.forward_iam(request.message, g.key))

    @blueprint.post("/links<subpath:_ignored>")
    async def link(_ignored: str) -> ResponseReturnValue:
        return to_quart_response(await links.create_link(request.message, g.key))

    @blueprint.get("/credentials")
    async def temporary_credentials() -> ResponseReturnValue:
        if not g.key.token:  # a stolen session cookie must not reveal a permanent access key
            raise Refused(
                "AccessDenied",
                "temporary credentials are available only after signing in through an identity provider or LDAP",
            )
        return {"access_key": g.key.access_key, "secret_key": g.key.secret_key, "session_token": g.key.token}

    @blueprint.post("/zip")
    async def plan_zip() -> ResponseReturnValue:
        return to_quart_response(await gate.plan_zip_download(request.message, g.key))

    @blueprint.get("/offers")
    async def offers() -> ResponseReturnValue:
        return to_quart_response(await gate.describe_folder(request.message, g.key))

    @blueprint.get("/offers/settings")
    async def setting_changes() -> ResponseReturnValue:
        return to_quart_response(await gate.list_setting_changes(request.message, g.key))

    @blueprint.get("/places")
    async def places() -> ResponseReturnValue:
        return to_quart_response(await gate.list_places(request.message, g.key))

    @blueprint.get("/endpoint")
    async def endpoint() -> ResponseReturnValue:
        return links.describe_endpoint(request.message)

    @blueprint.route("/<rest:_path>", methods=ANY_METHOD)
    async def unknown(_path: str) -> ResponseReturnValue:
        raise Refused("NoSuchPath", "the console API has no such path")

    return blueprint


def operator_port_error_response(error: TrilithError, request_id: str, scope: HTTPScope) -> Response:
    """Return the operator port's response to an error raised outside of Quart. For a path of the console, the response
    includes the security headers."""
    response = error_response(error, request_id)
    return (
        replace(response, headers=_with_security_headers(response.headers, ""))
        if is_console_path(scope["raw_path"])
        else response
    )


def _with_security_headers(headers: Iterable[tuple[str, str]], object_origins: str) -> Headers:
    """Return the headers of a response, plus the security headers that the response does not set itself."""
    # Drop WWW-Authenticate, which would make the browser open its own password dialog.
    kept = [header for header in headers if header[0] != "www-authenticate"]
    names = {name for name, _ in kept}
    return (*kept, *(header for header in _security_headers(object_origins) if header[0] not in names))


def _security_headers(object_origins: str, *, may_be_framed: bool = False) -> Headers:
    """Return the security headers for all console responses. `object_origins` lists the origins of the object port,
    from which the browser loads previews. `may_be_framed` lets the console's own pages load the response."""
    content = (
        "default-src 'none'",
        "script-src 'self'",
        "style-src 'self'",
        f"connect-src 'self' {object_origins}".rstrip(),
        f"img-src 'self' data: {object_origins}".rstrip(),
        f"media-src 'self' {object_origins}".rstrip(),
        f"frame-src 'self' {object_origins}".rstrip(),
        "base-uri 'none'",
        "form-action 'self'",
        "frame-ancestors 'self'" if may_be_framed else "frame-ancestors 'none'",
        "require-trusted-types-for 'script'",
        "trusted-types 'none'",
    )
    return (
        ("content-security-policy", "; ".join(content)),
        ("x-content-type-options", "nosniff"),
        ("x-frame-options", "SAMEORIGIN" if may_be_framed else "DENY"),
        ("referrer-policy", "no-referrer"),
        ("cross-origin-opener-policy", "same-origin"),
        ("cross-origin-resource-policy", "same-origin"),
        ("cache-control", "no-store"),
    )
