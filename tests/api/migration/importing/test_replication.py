"""An import names replication rules, and does not copy them."""

from api.migration.importing.source_settings import report_replication_rules
from tests.api.steward.replication.sites import document, rule


def test_each_destination_is_named_once():
    minio = "arn:minio:replication::5b1a:photos"
    rules = document(rule(), rule(priority=2)).replace(b"arn:aws:s3:::far", minio.encode())
    assert report_replication_rules(rules) == (
        b"",
        [f"replication to {minio} cannot be copied; set it up with `trilith target add` and `trilith replication add`"],
    )
