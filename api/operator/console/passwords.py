"""Console sign-in with an LDAP user name and password."""

import time
from copy import replace
from dataclasses import dataclass

import msgspec
import trio

from api.core.access.sessions import Session, new_temporary_credentials
from api.operator.console.sessions import Sessions
from api.protocols.iam.ldap.users import ACTION, LdapUsers
from api.protocols.rest.bodies import read_json
from api.runtime.http.messages import Request, Response
from cluster.errors import Refused
from cluster.limits import KIB


class _PasswordBody(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    name: str
    password: str

    def __repr__(self) -> str:
        return "[hidden]"


@dataclass(frozen=True, slots=True)
class PasswordSignIn:
    """Starts console sessions for LDAP users."""

    users: LdapUsers
    sessions: Sessions

    async def sign_in(self, request: Request) -> Response:
        """Check an LDAP user's password, and set the session cookie.

        Raises Refused (MalformedJSON) for an invalid body, Refused (AccessDenied) if the user may not sign in, and
        Unavailable if LDAP or the metadata cannot be reached.
        """
        request.notes.action = f"sts:{ACTION}"
        given, began = await read_json(request, _PasswordBody, 8 * KIB, what="a sign-in"), trio.current_time()
        if given is None:
            raise Refused("MalformedJSON", "the request body must have the fields name and password")
        user = await self.users.sign_in(given.name, given.password, request.notes)
        request, now = replace(request, deadline=request.deadline + trio.current_time() - began), int(time.time())
        session = Session(
            new_temporary_credentials().secret_key, now, now + self.sessions.lasts_s, name=user.name, ldap=user
        )
        return await self.sessions.start_session(request, session)
