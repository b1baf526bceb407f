"""Requests that create and list buckets."""

from api.core.access.principal import Principal
from tests.api.protocols.s3.dialect_client import MemoryDialect

NAMESPACE = 'xmlns="http://s3.amazonaws.com/doc/2006-03-01/"'


async def list_in_pages(s3: MemoryDialect, by: Principal, parameters: str = "") -> list[str]:
    """The names of buckets, listed two at a time."""
    found: list[str] = []
    token = ""
    for _ in range(10):
        page = await s3.call("GET", f"/?max-buckets=2&continuation-token={token}{parameters}", by=by)
        buckets = page.tree.find("Buckets")
        assert buckets is not None
        found += [node.value("Name") or "" for node in buckets.children]
        token = page.tree.value("ContinuationToken") or ""
        if not token:
            return found
    raise AssertionError("the list has no end")


def bucket_configuration(place: str) -> str:
    return (
        f"<CreateBucketConfiguration {NAMESPACE}><LocationConstraint>{place}</LocationConstraint>"
        "</CreateBucketConfiguration>"
    )
