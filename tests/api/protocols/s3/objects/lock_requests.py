"""The headers and documents of Object Lock."""

from tests.api.protocols.s3.example_requests import LOCK

SOON, LATE = "2090-01-01T00:00:00.000Z", "2100-01-01T00:00:00.250Z"
MODE, UNTIL, HELD = (f"x-amz-object-lock-{name}" for name in ("mode", "retain-until-date", "legal-hold"))


def default(inner: str) -> str:
    return LOCK.format(f"<Rule><DefaultRetention>{inner}</DefaultRetention></Rule>")


def retained(mode: str, until: str = SOON) -> dict[str, str]:
    return {MODE: mode, UNTIL: until}
