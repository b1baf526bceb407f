"""Determines which conditional writes and deletes also need the permission to read their object. Does no I/O.

The response to such a request reveals whether the caller has guessed the ETag, and so the content, of the object.
Source: S3 User Guide, 'Enforce conditional deletes on Amazon S3 buckets'.
"""

from collections.abc import Mapping

from api.core.access.policies.acl import DELETE_ACTIONS
from api.runtime.http.conditions import parse_conditions
from metaraft.protocol.commands.objects import Condition

_NO_ETAG = (None, ("*",))


def headers_need_read_permission(action: str, headers: Mapping[str, str]) -> bool:
    """Return whether the conditional headers of a request make its action need `s3:GetObject` too."""
    is_conditional = "if-match" in headers or "if-none-match" in headers
    return is_conditional and condition_needs_read_permission(action, parse_conditions(headers))


def condition_needs_read_permission(action: str, condition: Condition) -> bool:
    """Return whether an action with this precondition (such as `If-Match`) also needs `s3:GetObject`. As in S3, a write
    needs that permission even for `If-Match: *`."""
    if action == "s3:PutObject":
        return condition.if_match is not None or condition.if_none_match not in _NO_ETAG
    return action in DELETE_ACTIONS and (condition.if_match not in _NO_ETAG or condition.if_none_match not in _NO_ETAG)
