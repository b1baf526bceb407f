"""Session tags and the source identity, which a request or a token sets for a new session. Does no I/O.

Policies can test them as `aws:PrincipalTag/KEY` and `aws:SourceIdentity`, so setting each requires its own permission.
Sources: IAM User Guide, 'Pass session tags in AWS STS' and 'Monitor and control actions taken with assumed roles'.
"""

import re
from collections.abc import Mapping
from dataclasses import dataclass

from api.core.access.policies.condition_keys import request_tag_condition_keys
from api.core.access.principal import ConditionValues
from api.core.access.sessions import Session
from api.protocols.iam.protocol.arns import validation_error
from cluster.errors import Refused

TAGS_MAX = 50
KEY_CHARACTERS_MAX = 128
VALUE_CHARACTERS_MAX = 256

TAGS_BYTES_MAX = 4096
"""The maximum total size of the tag keys and values. The session token contains them, and proxies limit headers to 8
KiB."""

_SOURCE_IDENTITY = re.compile(r"[A-Za-z0-9_+=,.@-]{2,256}")
_TAGS_CLAIM = "https://aws.amazon.com/tags"
_SOURCE_IDENTITY_CLAIM = "https://aws.amazon.com/source_identity"


@dataclass(frozen=True, slots=True)
class SessionAttributes:
    """The tags and the source identity of one session. `transitive` lists the keys of the tags that chained sessions
    inherit.

    The constructor raises Refused (ValidationError, PackedPolicyTooLarge) if a value is invalid or too large.
    """

    tags: tuple[tuple[str, str], ...] = ()
    transitive: tuple[str, ...] = ()
    source_identity: str = ""

    def __post_init__(self) -> None:
        keys = {key.lower() for key, _ in self.tags}
        if len(keys) != len(self.tags) or len(keys) > TAGS_MAX:
            raise validation_error(
                f"a session can have at most {TAGS_MAX} tags, including inherited tags, "
                "and their keys must be unique regardless of letter case"
            )
        for key, value in self.tags:
            if not 0 < len(key) <= KEY_CHARACTERS_MAX or len(value) > VALUE_CHARACTERS_MAX:
                limits = f"1 to {KEY_CHARACTERS_MAX} characters, and its value at most {VALUE_CHARACTERS_MAX}"
                raise validation_error(f"session tag {key[:140]!r}: a key must have {limits}")
        if (size := sum(len((key + value).encode()) for key, value in self.tags)) > TAGS_BYTES_MAX:
            raise Refused(
                "PackedPolicyTooLarge", f"the session tags have {size} bytes; the maximum is {TAGS_BYTES_MAX}"
            )
        if len(self.transitive) > TAGS_MAX or not keys >= {key.lower() for key in self.transitive}:
            raise validation_error("each transitive tag key must be the key of a session tag")
        if self.source_identity and not _SOURCE_IDENTITY.fullmatch(self.source_identity):
            raise validation_error("a source identity must consist of 2 to 256 letters, digits and any of _+=,.@-")

    @property
    def required_actions(self) -> list[str]:
        """The STS actions that the caller must be allowed in order to set these attributes."""
        needed = {"sts:TagSession": self.tags, "sts:SetSourceIdentity": self.source_identity}
        return [action for action, given in needed.items() if given]

    @property
    def facts(self) -> ConditionValues:
        """The policy condition keys of a request that sets these attributes."""
        others: ConditionValues = {"sts:transitivetagkeys": self.transitive, "sts:sourceidentity": self.source_identity}
        return request_tag_condition_keys(dict(self.tags)) | {key: value for key, value in others.items() if value}

    def inherit_from_session(self, session: Session | None) -> SessionAttributes:
        """Return these attributes plus the transitive tags and the source identity inherited from the calling session.

        Raises Refused (ValidationError) if these attributes would override an inherited value.
        """
        if session is None:
            return self
        if session.source_identity and self.source_identity not in ("", session.source_identity):
            raise validation_error("the source identity of a session cannot be changed")
        passed = {key.lower() for key in session.transitive}
        return SessionAttributes(
            (*(tag for tag in session.tags if tag[0].lower() in passed), *self.tags),
            (*session.transitive, *self.transitive),
            session.source_identity or self.source_identity,
        )


def attributes_from_claims(claims: Mapping[str, object]) -> SessionAttributes:
    """Return the session tags and the source identity in a token's claims, which may use the nested or the flat format.

    Raises Refused (ValidationError, PackedPolicyTooLarge) if they are invalid or too large.
    """
    nested = _require_json_object(claims.get(_TAGS_CLAIM, {}))
    flat = f"{_TAGS_CLAIM}/principal_tags/"
    tags = [*_require_json_object(nested.get("principal_tags", {})).items()]
    tags += [(name.removeprefix(flat), value) for name, value in claims.items() if name.startswith(flat)]
    transitive = nested.get("transitive_tag_keys", claims.get(f"{_TAGS_CLAIM}/transitive_tag_keys", []))
    return SessionAttributes(
        tuple((key, _require_string(value)) for key, value in tags),
        tuple(map(_require_string, transitive if isinstance(transitive, list) else [transitive])),
        _require_string(claims.get(_SOURCE_IDENTITY_CLAIM, "")),
    )


def _require_json_object(value: object) -> dict[str, object]:
    if not isinstance(value, dict):
        raise validation_error(f"the token claim {_TAGS_CLAIM} and its field principal_tags must be JSON objects")
    return value


def _require_string(value: object) -> str:
    match value:
        case str(text) | [str(text)]:
            return text
        case _:
            raise validation_error("the value of a session tag or source identity must be a single string")
