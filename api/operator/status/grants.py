"""The status section for stored permissions and websites that allow more than their owner may think."""

from collections.abc import Container, Iterator

import trio

from api.core.access.call import Call
from api.core.access.identities import stored_policy_document
from api.core.access.permissions import is_partial_name
from api.core.access.principal import ANONYMOUS
from api.core.operations.permissions.access_modes import is_website_by_access_mode
from api.core.operations.permissions.stored_grants import find_stored_grants
from api.operator.status.report import SectionReport, StatusInputs, join_names
from metaraft.protocol.iam.model import BUCKET_POLICY
from metaraft.protocol.model import SpaceInfo
from metaraft.protocol.queries.buckets import ListBuckets

_PAUSE_FACTOR = 100
"""After a slow scan of the permissions, the next scan waits this many times as long as that scan took."""

_SLOW_SCAN_S = 0.5


async def read(survey: StatusInputs, _space: SpaceInfo, report: SectionReport) -> None:
    """Report permissions on partial names and on missing buckets, and websites that everybody may list. These are read
    again only after a change of the access rules."""
    revision, next_s, texts = survey.memory.grants
    if (current := survey.meta.access_revision) != revision and (began := trio.current_time()) >= next_s:
        query = ListBuckets(settings=("website", BUCKET_POLICY))
        pages = await survey.calls.all_pages(query)
        buckets = {one.name: found for page in pages for one, found in zip(page.buckets, page.settings, strict=True)}
        texts = [*await _describe_wide_grants(survey, buckets), *_describe_listed_websites(buckets)]
        took_s = trio.current_time() - began
        survey.memory.grants = current, began + _PAUSE_FACTOR * took_s * (took_s > _SLOW_SCAN_S), texts
    for text in texts:
        report.add("advice", text)


async def _describe_wide_grants(survey: StatusInputs, buckets: Container[str]) -> list[str]:
    stored = await find_stored_grants(survey.meta, Call(ANONYMOUS, survey.calls.deadline(), ""))
    partial = [f"{name!r} of {one}" for one in stored for name in one.permissions.resources if is_partial_name(name)]
    orphans = [f"{name!r} of {one}" for one in stored for name in one.permissions.buckets if name not in buckets]
    texts = []
    if partial:
        texts.append(
            f"permissions cover more than a folder: {join_names(partial)}; they cover every key that begins with "
            "that name. If you mean the folder, grant them again with a trailing slash"
        )
    if orphans:
        texts.append(
            f"permissions remain for a bucket that does not exist: {join_names(orphans)}; they apply to the next "
            "bucket with that name. `trilith user list` and `trilith group list` show them"
        )
    return texts


def _describe_listed_websites(buckets: dict[str, dict[str, bytes]]) -> Iterator[str]:
    listed = [
        name
        for name, settings in buckets.items()
        if {"website", BUCKET_POLICY} <= settings.keys()
        and is_website_by_access_mode(stored_policy_document(settings[BUCKET_POLICY].decode()), name)
    ]
    if listed:
        yield (
            f"everybody may list the files of a website: {join_names(listed)}; `trilith website BUCKET --public` keeps "
            "the pages public, and ends the listing"
        )
