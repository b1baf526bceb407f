"""The fuzzer finds a fault, and the smallest input that shows it."""

from collections import Counter
from collections.abc import Iterator, Sequence

from chaos.fuzz.mutations import shorter_variants
from chaos.fuzz.run import BatchOutcome, Report, run
from cluster.limits import KIB


class Server:
    """Has a defect that needs two inputs: after one with `a`, another one with `b` and `c` is logged as a traceback."""

    def __init__(self) -> None:
        self.logged: list[str] = []
        self.received = 0

    def receive(self, inputs: Sequence[bytes]) -> None:
        """The inputs of one connection."""
        self.received += len(inputs)
        armed = False
        for data in inputs:
            if armed and b"b" in data and b"c" in data:
                self.logged.append("Traceback")
            armed = armed or b"a" in data

    def collect_failures(self) -> list[str]:
        """Tracebacks since the last call."""
        logged, self.logged = self.logged, []
        return logged

    def memory_by_process(self) -> dict[str, int]:
        """A leak of 1 KiB per input."""
        return {"server": self.received * KIB}


class Words:
    """Sends words to the server."""

    def __init__(self, server: Server, words: dict[int, bytes]) -> None:
        self.server = server
        self.words = words

    async def prepare(self, number: int) -> None:
        """Nothing is needed."""

    def generate_case(self, number: int) -> bytes:
        """The word of this number."""
        return self.words.get(number, b"word")

    async def send(self, cases: Sequence[bytes]) -> BatchOutcome:
        """Each gets a response."""
        self.server.receive(cases)
        return BatchOutcome(Counter(ok=len(cases)))

    def simpler_variants(self, case: bytes) -> Iterator[bytes]:
        """Shorter words."""
        return shorter_variants(case)

    def describe_case(self, case: bytes) -> str:
        """The word."""
        return case.decode()


async def fuzz(words: dict[int, bytes], cases: int = 1000) -> Report:
    server = Server()
    return await run(Words(server, words), server, cases=cases, seed=1)


async def test_the_smallest_input_of_a_fault_is_found() -> None:
    report = await fuzz({501: b"xxaxx", 503: b"b", 510: b"xbxxxxcx"})
    assert report.fault == "Traceback"
    assert report.smallest == ["a", "bc"]
    assert report.cases == 500
    assert "smallest input:\na\nbc" in report.format_text()


async def test_the_growth_of_memory_is_measured() -> None:
    report = await fuzz({})
    assert not report.fault
    assert report.responses == {"ok": 1000}
    assert report.memory_growth_per_case("server") == KIB
    assert "+1000.00 KiB per 1,000 cases" in report.format_text()


def test_a_run_of_one_batch_shows_no_growth():
    assert Report(20, 1, memory={"server": [(0, 0), (20, KIB), (20, 2 * KIB)]}).memory_growth_per_case("server") == 0
