"""The metrics of a cluster, as values by series."""

from prometheus_client.parser import text_string_to_metric_families as parse_text

from tests.api.users import operator
from tests.api.whole_cluster import WholeCluster
from tests.http_response import HttpResponse

type Samples = dict[tuple[str, frozenset[tuple[str, str]]], float]


def samples(answer: HttpResponse) -> Samples:
    """The value of each series."""
    assert answer.status == 200, answer.body
    families = parse_text(answer.body.decode())
    found = [
        (sample.name, frozenset(sample.labels.items()), sample.value) for one in families for sample in one.samples
    ]
    assert len({(name, labels) for name, labels, _ in found}) == len(found)
    return {(name, labels): value for name, labels, value in found}


def value(found: Samples, name: str, **labels: str) -> float:
    """The value of the one series with these labels, among others."""
    [one] = [
        value for (other, having), value in found.items() if other == name and labels.items() <= dict(having).items()
    ]
    return one


async def scrape(cluster: WholeCluster) -> Samples:
    """The metrics, read with the root key."""
    return samples(await operator(cluster, "GET", "/metrics"))
