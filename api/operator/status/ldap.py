"""The status section for LDAP: unreachable servers, and group policies that do not exist."""

import trio

from api.operator.status.report import SectionReport, StatusInputs
from api.protocols.iam.external.permissions import read_policy_document
from api.protocols.iam.ldap.directory import Directory
from cluster.errors import Unavailable
from metaraft.protocol.model import SpaceInfo

CACHE_S = 60.0
"""How long the result of checking the LDAP servers is cached."""

_CHECK_TIMEOUT_S = 2.0


async def read(survey: StatusInputs, _space: SpaceInfo, report: SectionReport) -> None:
    """Report the LDAP problems that prevent users from signing in on this host."""
    ldap, memory = survey.config.ldap, survey.memory
    if not ldap.urls:
        return
    if trio.current_time() >= memory.ldap[0]:
        memory.ldap = trio.current_time() + CACHE_S, await _missing_policies(survey), await _check_ldap_servers(survey)
    _, missing, failures = memory.ldap
    for name in missing:
        report.add("degraded", f"ldap.policies refers to the policy {name}, which does not exist", "policy", "list")
    for reason in dict.fromkeys(failures):
        report.add("degraded" if len(failures) == len({*ldap.urls}) else "advice", reason, "ldap", "test")


async def _missing_policies(survey: StatusInputs) -> list[str]:
    names, deadline = set[str]().union(*survey.config.ldap.policies.values()), survey.calls.deadline()
    return [
        one for one in sorted(names) if await read_policy_document(survey.meta, survey.account, one, deadline) is None
    ]


async def _check_ldap_servers(survey: StatusInputs) -> list[str]:
    """Check each LDAP server, and return the reason for each server that cannot be used."""
    directory, urls = Directory(survey.config), {*survey.config.ldap.urls}
    reasons = {url: f"the LDAP server {url} did not respond within {_CHECK_TIMEOUT_S:g} s" for url in sorted(urls)}

    async def check(url: str) -> None:
        try:
            await trio.to_thread.run_sync(
                directory.check_bind_and_search, url, abandon_on_cancel=True, limiter=survey.memory.external_limiter
            )
            del reasons[url]
        except Unavailable as error:
            reasons[url] = error.message

    with trio.move_on_after(_CHECK_TIMEOUT_S):
        async with trio.open_nursery() as nursery:
            for url in urls:
                nursery.start_soon(check, url)
    return [*reasons.values()]
