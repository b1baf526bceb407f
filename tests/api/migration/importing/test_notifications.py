"""What an import leaves out of notification rules, and names."""

from api.migration.importing.notifications import filter_supported_rules
from tests.api.core.events.notifications.site import configuration, rule

MINIO = "arn:minio:sqs::PRIMARY:webhook"


def test_only_events_that_are_not_sent_here_are_left_out():
    reads = rule(MINIO, "s3:ObjectAccessed:*", prefix="b")
    mixed = rule(MINIO, "s3:ObjectCreated:* s3:ObjectAccessed:*", name="", prefix="a&amp;")
    document, lines = filter_supported_rules(configuration(mixed, reads, "<EventBridgeConfiguration/>").encode())
    assert document.decode().endswith(f'">{rule(MINIO, name="", prefix="a&amp;")}</NotificationConfiguration>')
    assert lines == [
        "notifications: this cluster does not send the events s3:ObjectAccessed:*",
        "notifications: delivery to EventBridge is not supported",
    ]
    assert filter_supported_rules(configuration(reads).encode())[0] == b""
