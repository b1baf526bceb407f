"""IAM and STS over the real state machine in memory, with requests that botocore signs."""

import time
from collections.abc import Mapping
from copy import replace
from urllib.parse import urlencode

import trio
from botocore.auth import SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials as Signer

from api.core.access.key_uses import KeyUseReporter
from api.core.access.keyring import Keyring
from api.protocols.iam.composition import compose_iam
from api.protocols.iam.protocol.responses import VERSIONS, Service
from api.protocols.iam.sts.web_identity import Fetch, fetch
from api.protocols.s3.protocol import xml
from api.runtime.http.messages import Request
from cluster.feature_level import LEVEL
from cluster.identity import Credentials
from cluster.oidc import OidcConfig
from cluster.sealing import Sealer
from tests.api.local_metadata import FakeMetadata
from tests.api.protocols.s3.messages import message
from tests.http_response import HttpResponse

ROOT = Signer("ROOTKEY", "root-secret")


class LocalIam:
    """The dialect and its callers. `meta` is the metadata, `uses` what is known of keys."""

    def __init__(self, issuers: tuple[OidcConfig, ...] = (), get: Fetch = fetch, level: int = LEVEL) -> None:
        self.meta = FakeMetadata(level=level)
        self.skipped_s = 0.0
        sealer = Sealer(bytes(32))
        root = Credentials(ROOT.access_key, ROOT.secret_key)
        self.uses = KeyUseReporter(self.meta, 5, self.now)
        self.keyring = Keyring(self.meta, sealer, root, trio.current_time, self.now, self.uses)
        self.dialect = compose_iam(self.meta, self.keyring, sealer, issuers, self.now, get)

    def now(self) -> float:
        """The wall clock, and what the test has skipped."""
        return time.time() + self.skipped_s

    async def __call__(
        self,
        action: str,
        by: Signer | None = ROOT,
        *,
        service: str = "",
        headers: Mapping[str, str] | None = None,
        **given: str,
    ) -> HttpResponse:
        """Call an action. In names of parameters `__` stands for a dot."""
        of: Service = "sts" if "Session" in action or action.startswith(("Assume", "GetCaller", "GetFed")) else "iam"
        fields = {name.replace("__", "."): value for name, value in given.items()}
        request = signed(service or of, {"Action": action, "Version": VERSIONS[of], **fields}, by, headers or {})
        response = await self.dialect.handle(replace(request, deadline=trio.current_time() + 5))
        xml.parse(response.body, "ErrorResponse" if response.error_code else f"{action}Response")  # checks the root
        answer = HttpResponse(response.status, dict(response.headers), response.body)
        assert answer.code == response.error_code
        return answer

    async def done(self, action: str, by: Signer = ROOT, **given: str) -> HttpResponse:
        """A call that must succeed."""
        answer = await self(action, by, **given)
        assert answer.status == 200, answer.tree
        return answer

    async def user(self, name: str, *policies: str) -> Signer:
        """A new user with inline policies and an access key."""
        await self.done("CreateUser", UserName=name)
        for number, policy in enumerate(policies):
            await self.done("PutUserPolicy", UserName=name, PolicyName=f"p{number}", PolicyDocument=policy)
        return (await self.done("CreateAccessKey", UserName=name)).signer


def signed(service: str, fields: Mapping[str, str], by: Signer | None, headers: Mapping[str, str]) -> Request:
    """A POST of a form."""
    body = urlencode(fields)
    made = AWSRequest("POST", "http://test/", {"content-type": "application/x-www-form-urlencoded", **headers}, body)
    if by is not None:
        SigV4Auth(by, service, "eu-west-1").add_auth(made)
    sent = {"host": "test", **{name: str(value) for name, value in made.headers.items()}}
    return message("POST", "/", sent, [body.encode()], len(body))
