"""Which process announces a problem, and when."""

from types import SimpleNamespace

import pytest
import trio

from api.operator.alerts.ledger import (
    ENDED_MAX,
    OPEN_MAX,
    TEMPORARY_ALERT_DELAY_S,
    AlertChanges,
    AlertLedger,
    problem_id,
)
from api.operator.alerts.webhook import post_alert
from api.operator.schema import Finding
from chaos.harness.webhook import Webhook
from cluster.config import AlertsConfig, Config
from cluster.errors import Unavailable

DOWN = Finding("degraded", "chunk-2 is down", "disks", "h2")


class Hosts:
    def __init__(self):
        self.ledgers, self.now = {name: AlertLedger(name, {}) for name in "abc"}, 0

    def run(self, seconds, *findings, up="abc", seeing="abc", failing="", **state):
        """The senders of all messages, with + for a begin and - for an end."""
        sent, state = [], {"state": "degraded", "leader": "meta-1", "unknown": [], "hosts": []} | state
        for _ in range(int(seconds) // 5):
            self.now += 5
            for name in reversed(up):
                ledger, facts = self.ledgers[name], SimpleNamespace(findings=findings * (name in seeing), **state)
                news = ledger.select_alerts_to_send(facts, {one: self.ledgers[one].own for one in up}, self.now)
                if (news.begun or news.ended) and name in failing:
                    ledger.own.failures += 1
                elif news.begun or news.ended:
                    ledger.record_sent_alerts(news, -ord(name))  # the clocks are wrong
                    sent += [f"{name}+"] * len(news.begun) + [f"{name}-"] * len(news.ended)
        return sent


def test_a_problem_is_announced_once_whichever_hosts_run():
    hosts = Hosts()
    assert hosts.run(10, DOWN) + hosts.run(60) == []
    assert hosts.run(20, DOWN) == ["a+"]
    assert hosts.run(20) + hosts.run(60, DOWN, up="bc") == []
    assert hosts.run(60, up="bc") + hosts.run(60) == ["b-"]
    assert hosts.run(120, DOWN, seeing="c") == ["c+"]


@pytest.mark.parametrize(
    "state", [{"leader": None}, {"unknown": ["disks"]}, {"hosts": [SimpleNamespace(name="h2", state="down")]}]
)
def test_a_problem_that_cannot_be_seen_has_not_ended(state):
    hosts = Hosts()
    assert hosts.run(20, DOWN) + hosts.run(120, **state) == ["a+"]


def test_a_passing_problem_is_announced_if_it_stays_and_advice_never():
    hosts, findings = Hosts(), (Finding("degraded", "a", passing=True), Finding("advice", "b"))
    assert (hosts.run(TEMPORARY_ALERT_DELAY_S, *findings), hosts.run(5, *findings)) == ([], ["a+"])


def test_a_message_waits_for_the_webhook_and_takes_any_host_that_reaches_it():
    hosts = Hosts()
    assert hosts.run(60, DOWN, failing="abc") + hosts.run(60, failing="abc") == []
    assert hosts.run(180, failing="ab") == ["c+", "c-"]
    assert not any(one.own.failures for one in hosts.ledgers.values())


def test_what_a_process_publishes_is_limited():
    hosts = Hosts()
    for name in "xy":
        many = [Finding("degraded", f"{name}-{number} is down") for number in range(2 * OPEN_MAX)]
        assert len(hosts.run(30, *many) + hosts.run(60)) == 2 * OPEN_MAX
    assert len(hosts.ledgers["a"].own.entries) == ENDED_MAX


def test_counts_and_errors_do_not_change_the_identity_of_a_problem():
    problems = [
        ("1 chunk has too few replicas", "at least 2,000 chunks have too few replicas"),
        ("1 chunk has no replica; a check names them", "2 chunks have no replica; 1 object is lost: a/b"),
        ("1 chunk daemon is up; a write needs 2", "0 chunk daemons are up; a write needs 2"),
        ("the backup to /a has failed 1 time, last on x: NoRoom", "the backup to /a has failed 2 times, last on y"),
        ("the scheduled backup to /a is 5 minutes late", "the scheduled backup to /a is 2 hours late"),
        ("the scheduled backup to /b is 1 hour and 5 minutes late", "the scheduled backup to /b is 2 hours late"),
        ("chunk-1 is down", "chunk-1 is down: /a is missing"),
        ("chunk-2 is down",),
        *((f"the host {name} is down: start it",) for name in ("10.0.0.1", "10.0.0.2", "fd00::1", "fd00::2")),
    ]
    found = [{problem_id(Finding("degraded", text)) for text in texts} for texts in problems]
    assert sum(map(len, found)) == len(set().union(*found)) == len(problems)


async def test_a_key_mentions_nobody_in_a_chat_and_an_error_has_no_secret():
    posted, text = [], "lost: a/<!channel> @everyone\n[x](y)"
    async with trio.open_nursery() as nursery:
        await nursery.start((hook := Webhook(lambda one: posted.append(one.json) or 404)).run)
        config = Config(format=1, cluster_id="c", alerts=AlertsConfig(webhook=f"{hook.url}/s3cret"))
        with pytest.raises(Unavailable, match="404") as raised:
            await post_alert(config, "degraded", AlertChanges({"id": Finding("degraded", text)}, {}))
        nursery.cancel_scope.cancel()
    assert "s3cret" not in raised.value.message
    assert not any(markup in posted[0]["text"] for markup in ("<!", "@e", "](", "\n["))
    assert posted[0]["begun"][0]["text"] == text


def test_a_failed_drive_has_one_alert_at_its_start_and_one_when_the_repair_has_ended():
    def announced(finding, seconds):
        nonlocal now
        facts = SimpleNamespace(findings=[finding] * bool(finding), state="degraded", hosts=[], leader="a", unknown=[])
        for now in range(now, now + seconds, 5):  # noqa: B020 - the clock goes on
            ledger.record_sent_alerts(news := ledger.select_alerts_to_send(facts, {}, now), now)
            yield from ["begun"] * len(news.begun) + ["ended"] * len(news.ended)

    ledger, now = AlertLedger("api-1", {}), 0
    assert [*announced(Finding("degraded", "the drive of /a has failed", "folders", cause="chunk-1"), 60)] == ["begun"]
    assert not [*announced(Finding("degraded", "chunk-1 is down", "disks", cause="chunk-1"), 60)]
    assert not [*announced(Finding("degraded", "7 chunks have too few replicas", passing=True, progress=True), 3600)]
    assert [*announced(None, 60)] == ["ended"]
