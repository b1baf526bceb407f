"""The report of a salvage has what the owner needs to undo a precaution."""

from pathlib import Path

from api.core.operations.lifecycle import stored
from api.core.operations.lifecycle.json_form import parse_json
from api.host.recovery.losses import _describe_blocked_access
from metaraft.recovery.salvage.findings import BlockedFinding


def test_removed_lifecycle_rules_are_shown_as_a_file_that_sets_them_again():
    rules = parse_json(
        b'{"Rules": [{"ID": "old", "Status": "Enabled", "Filter": {"And": {"Prefix": "a/", "Tags": '
        b'[{"Key": "k", "Value": "v"}]}}, "NoncurrentVersionExpiration": {"NoncurrentDays": 3}, '
        b'"Expiration": {"Date": "2030-01-01T00:00:00Z"}}]}'
    )
    line = _describe_blocked_access(BlockedFinding("lifecycle", "b", "why", rules=stored.encode(rules)), Path("/d"), "")
    assert "lifecycle set b FILE --dir /d" in line
    assert parse_json(line.partition("with the rules: ")[2].encode()) == rules
