"""What an import leaves out of lifecycle rules, and names."""

from api.cli.importing.lifecycle import copyable
from api.s3.protocol import xml

ON = "<Status>Enabled</Status>"
TRANSITION = "<Transition><Days>1</Days><StorageClass>COLD</StorageClass></Transition>"
ALL_VERSIONS = "<Expiration><Days>9</Days><ExpiredObjectAllVersions>{}</ExpiredObjectAllVersions></Expiration>"


def document(*rules, more=""):
    return xml.document("LifecycleConfiguration", [*(xml.group("Rule", rule) for rule in rules), more])


def test_actions_that_this_cluster_lacks_are_left_out_and_named():
    copy, lines = copyable(
        document(
            f"<ID>both</ID>{ON}<Filter><Prefix>a/</Prefix></Filter>{TRANSITION}{ALL_VERSIONS.format('true')}",
            f"<ID>cold</ID>{ON}<Filter/>{TRANSITION}",
            f"<ID>markers</ID>{ON}<Filter/><DelMarkerExpiration><Days>1</Days></DelMarkerExpiration>",
            f"<ID>odd</ID>{ON}<Filter><Color>red</Color></Filter>{ALL_VERSIONS.format('false')}",
            f"{ON}{ALL_VERSIONS.format('false')}",
            more="<ExpiryUpdatedAt>2026-01-01T00:00:00Z</ExpiryUpdatedAt>",
        )
    )
    days = "<Expiration><Days>9</Days></Expiration>"
    assert copy == document(
        f"<ID>both</ID><Filter><Prefix>a/</Prefix></Filter>{ON}{days}",
        f"<ID>imported-5</ID><Filter></Filter>{ON}{days}",
    )
    expected = [
        ("both", "transition"),
        ("both", "ExpiredObjectAllVersions"),
        ("cold", "transition"),
        ("markers", "DelMarkerExpiration"),
        ("odd", "all of it: Object contains unknown field `Color`"),
    ]
    for line, (name, why) in zip(lines, expected, strict=True):
        assert line.startswith(f"lifecycle rule {name!r}: ")
        assert why in line


def test_nothing_is_set_if_no_rule_is_left():
    assert copyable(document(f"<Filter/>{ON}{TRANSITION}"))[0] == b""
