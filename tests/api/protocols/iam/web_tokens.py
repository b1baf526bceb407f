"""Web identity tokens, and the keys of their issuer."""

import json
import time
from typing import Any

from joserfc import jwt
from joserfc.jwk import ECKey, KeySet, RSAKey

from cluster.oidc import OidcConfig

ISSUER = "https://login.example.com/realm"
CONFIG = OidcConfig(issuer=ISSUER, jwks_url="https://login.example.com/keys", audiences=("photos", "other"))
RSA, EC = RSAKey.generate_key(2048, {"kid": "1"}), ECKey.generate_key("P-256", {"kid": "2"})


def claims(**changes: Any) -> dict[str, Any]:
    """Valid claims with changes; None removes one."""
    now = int(time.time())
    found = {"iss": ISSUER, "sub": "ann", "aud": "photos", "iat": now, "exp": now + 300, **changes}
    return {name: value for name, value in found.items() if value is not None}


def token(key: Any = RSA, algorithm: str = "RS256", kid: str = "1", **changes: Any) -> str:
    return jwt.encode({"alg": algorithm, "kid": kid}, claims(**changes), key, algorithms=[algorithm])


class Provider:
    """An issuer whose keys are read from here. `reads` counts how often."""

    def __init__(self, *keys: Any) -> None:
        self.keys = keys
        self.reads: list[str] = []

    async def __call__(self, url: str, *_files: str) -> bytes:
        self.reads.append(url)
        if not self.keys:
            raise OSError("unreachable")
        return json.dumps(KeySet(list(self.keys)).as_dict(private=False)).encode()
