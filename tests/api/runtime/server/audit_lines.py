"""The lines of a cluster's audit log."""

from pathlib import Path
from typing import Any

import msgspec

from tests.api.whole_cluster import WholeCluster
from tests.http_response import HttpResponse
from tests.polling import until


def lines(file: Path) -> list[dict[str, Any]]:
    return [msgspec.json.decode(line) for line in file.read_bytes().splitlines()]


async def logged(cluster: WholeCluster, answers: list[HttpResponse], *fields: str) -> list[tuple[Any, ...]]:
    """Some fields of the line of each request."""
    file = cluster.config.path("audit") / f"{cluster.config.api[0].name}.jsonl"
    ids = [answer.headers.get("x-amz-request-id") or answer.headers["x-request-id"] for answer in answers]

    def is_written() -> bool:
        text = file.read_text() if file.exists() else ""
        return ids[-1] in text and text.endswith("\n")

    await until(is_written)
    by_id = {line["request_id"]: line for line in lines(file)}
    return [tuple(by_id[each].get(field) for field in fields) for each in ids]
