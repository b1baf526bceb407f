"""The status section for the background workers of all API processes and stewards (`api.core.data.worker_reports`)."""

import math
import time
from functools import partial

from api.operator.schema import ServiceFacts, Severity, WorkerFacts
from api.operator.status.report import SectionReport, StatusInputs, join_names
from api.runtime.http.counters import MetricDefinition
from api.runtime.workers.states import WorkerState
from cluster.text import plural

_EXTERNAL_SERVICE_WORKERS = ("alerts", "audit_webhook", "vault_tokens")
"""The workers that call external services. Their error messages already include the remedy."""

_DRIVE_ERROR_CODES = ("NoSpace", "DriveReadOnly", "DriveHangs", "WrongClusterKey")
"""The error codes of drive faults. They clear when the drive accepts writes again, or has the right key file."""

_DRIVE_DEPENDENT_WORKERS = ("audit_file", "early_collection", "garbage_collection", "orphans")
"""The workers that fail as a consequence of a failed drive."""

_HTTPS_WARNING_WORKERS = ("object_https", "operator_https")
"""The placeholder workers that only report a port without HTTPS (`api.runtime.server.public_port`).

Their error message is the whole text of the status entry, including the advice on what to do.
"""

_PUBLIC_PORT_WORKERS = ("object_public_port", "operator_public_port")
"""The workers that open the public ports. Even their first error means that clients cannot connect."""

_WORKERS: tuple[MetricDefinition[WorkerFacts], ...] = (
    (
        "trilith_worker_failing",
        "Whether the worker keeps failing or hangs.",
        lambda one: one.state in ("failing", "stuck"),
    ),
    ("trilith_worker_success_timestamp_seconds", "The worker's last success, Unix time.", lambda one: one.succeeded_s),
    ("trilith_worker_error_timestamp_seconds", "The worker's last error, Unix time.", lambda one: one.error_s),
)


def read(survey: StatusInputs, report: SectionReport) -> None:
    """Report each failing or stuck worker, and the processes that send no worker reports."""
    facts, by_process, memory = survey.facts, survey.workers.by_process, survey.memory
    memory.quorum_since_s = math.inf if survey.space is None else min(memory.quorum_since_s, time.time())
    running = [service for service in facts.services if service.state == "up"]
    for service in running:
        for one in by_process.get(service.name, ()):
            last = (one.succeeded_at, one.error, one.error_at)
            facts.workers.append(WorkerFacts(one.name, service.name, one.condition, *last))
            # Report failing workers only while there is a quorum: without one most workers fail, which would bury the
            # real cause.
            if survey.space is not None:
                _report_failing_or_stuck_worker(one, service, memory.quorum_since_s, report)
    if silent := [service.name for service in running if service.name not in by_process]:
        # Reported only as advice, not as a problem: this is normal during a rolling upgrade, which waits for the state
        # `ok` before each step.
        report.add("advice", f"the state of the workers is not known for {join_names(silent)} (just started)")
    elif survey.workers.steward is None and any(one.role == "steward" for one in running) and report.is_work_stalled():
        report.add_stalled("no steward holds the lease, so no background work is done")
    report.add_metrics(_WORKERS, facts.workers, service="process", worker="name")


def _report_failing_or_stuck_worker(
    state: WorkerState, service: ServiceFacts, quorum_since_s: float, report: SectionReport
) -> None:
    """Add an entry to the status report for a background worker that is failing or stuck.

    A worker that has not retried since the metadata quorum returned is reported only as advice, not as a problem,
    because it is just waiting for its backoff to end.
    """
    is_failing = state.condition == "failing" and (state.error_at or 0) > quorum_since_s
    if (since_s := state.failing_since if state.stuck_since is None else state.stuck_since) is None:
        return
    name, add = service.name, partial(report.add, host=service.host, since_ms=int(1000 * since_s))
    severity: Severity = "degraded" if is_failing else "advice"
    text = f"the worker {state.name} of {name} has failed {plural(state.failures, 'time')}: {state.error}"
    if state.name in _HTTPS_WARNING_WORKERS:
        add(severity, f"{name}: {state.error}")
    elif state.name in _PUBLIC_PORT_WORKERS:
        add("degraded", f"the {state.name.partition('_')[0]} port of {name} is closed to other machines: {state.error}")
    elif state.condition == "stuck":
        add("degraded", f"the worker {state.name} of {name} hangs", "process", "restart", name)
    elif (
        not is_failing or state.name in _EXTERNAL_SERVICE_WORKERS or state.error.partition(":")[0] in _DRIVE_ERROR_CODES
    ):
        add(severity, text, is_effect=state.error.partition(":")[0] in _DRIVE_ERROR_CODES)
    else:  # suggest reading the log: the worker retries automatically, so a restart would only hide the error
        add(severity, text, "logs", name, "--level", "warning", is_effect=state.name in _DRIVE_DEPENDENT_WORKERS)
