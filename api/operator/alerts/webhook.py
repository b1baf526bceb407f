"""Formats an alert message and posts it to the webhook.

The JSON body has the message as `text` for Slack and Mattermost, and as `content` for Discord. It also has
`cluster_id`, `state`, and the findings that have `begun` and `ended`. A problem has the same `id` in both messages.
"""

import re

import msgspec

from api.operator.alerts.ledger import AlertChanges
from api.runtime.outbound.http import ExternalHttpClient
from cluster.config import Config
from cluster.errors import Unavailable

WEBHOOK_TIMEOUT_S = 10.0

CONTENT_CHARACTERS_MAX = 2000
"""The maximum length of a message in Discord."""

_MARKUP = re.compile(r"[@<\]]")
"""The characters that create mentions and links in chat services. They are escaped, because the text of an alert may
quote an object key."""


async def post_alert(config: Config, state: str, news: AlertChanges) -> None:
    """Post one alert message to the webhook.

    Raises Unavailable (TargetFailed) if the delivery fails. The error message contains no part of the URL.
    """
    body, remedy = _encode_alert(config, state, news), "fix the webhook, or correct the setting alerts.webhook"
    try:
        async with ExternalHttpClient(WEBHOOK_TIMEOUT_S, uses_proxy=True) as service:
            headers = {"content-type": "application/json"}
            status, _, _ = await service.call_with_headers(
                config.alerts.webhook.rstrip(), headers, body, reads_body=False
            )
    except OSError as error:
        raise Unavailable("TargetFailed", f"{error}; {remedy}") from None
    if not 200 <= status < 300:
        raise Unavailable("TargetFailed", f"the webhook responded with HTTP status {status}; {remedy}")


def _encode_alert(config: Config, state: str, news: AlertChanges) -> bytes:
    lines = [f"Trilith {config.cluster_id[:8]} {config.s3.public_url}".rstrip() + f": {state}"]
    for one in news.begun.values():
        lines += [f"Problem: {one.text_with_command}", *(f"- {detail}" for detail in one.details)]
    lines += [f"Ended: {one.text.partition('. ')[0]}" for one in news.ended.values()]
    text = _MARKUP.sub("\\g<0>\N{ZERO WIDTH SPACE}", "\n".join(" ".join(line.splitlines()) for line in lines))
    chats = {"text": text, "content": text[:CONTENT_CHARACTERS_MAX]}
    changes = {
        name: [{"id": key, **msgspec.structs.asdict(one)} for key, one in some.items()]
        for name, some in vars(news).items()
    }
    return msgspec.json.encode({**chats, "cluster_id": config.cluster_id, "state": state, **changes})
