"""Finds the S3 prefix with which a restore or a clone changes only the keys that the user's name selects."""

from msgspec.structs import replace

from api.cli.jobs.following import fetch_job_plan_pages
from api.protocols.rest.jobs_schema import CloneOrder, RestoreOrder
from cluster.errors import Refused, suppress_refused
from trilith._client.http import HttpClient
from trilith._protocol.folder_names import PARTIAL_NAME_OPTION, KeySelection


def without_siblings[O: (RestoreOrder, CloneOrder)](
    client: HttpClient, bucket: str, order: O, *, is_partial: bool
) -> O:
    """Return the order with a prefix under which the job changes no sibling of the name in `order.prefix`.

    The job's plan decides, because the folder may exist only in the earlier state. A job has one prefix, so the job for
    an object also covers the object's siblings. Raises Refused (PartialName) if it would change one of them.
    """
    selection = KeySelection(order.prefix, is_partial)
    if selection.is_prefix:
        return order
    pages = fetch_job_plan_pages(client, bucket, order)
    changed = (step.key for page in pages for step in page.steps if step.action != "keep")
    first = next(changed, None)
    if first != selection.name:
        with suppress_refused("NoSuchKey"):
            folder = replace(order, prefix=selection.folder)
            next(fetch_job_plan_pages(client, bucket, folder))
            return folder
    sibling = first if first != selection.name else next((key for key in changed if not selection.selects(key)), None)
    if sibling is not None:
        raise Refused(
            "PartialName",
            f"a job for {selection.name!r} would also change {sibling!r}; add {PARTIAL_NAME_OPTION} for all keys that "
            "begin with this name, or copy one object with `trilith cp` from the alias that `trilith bucket alias` "
            "prints",
        )
    return order
