"""Wrong clocks and downtime end no period early, and delay no period that has passed while the cluster ran."""

from random import Random

import pytest
from msgspec.structs import replace

from cluster.feature_level import LEVEL
from metaraft.protocol.clock import DATE_RANGES_MAX, TOLERANCE_MS
from metaraft.protocol.commands.backups import (
    BackupProgress,
    BackupSchedule,
    ReportBackup,
    SetBackupSchedule,
    StartBackup,
)
from metaraft.protocol.commands.buckets import CreateBucket, SetVersioning
from metaraft.protocol.commands.locks import SetRetention
from metaraft.protocol.commands.named_keys import AddNamedKey, RemoveNamedKey
from metaraft.protocol.commands.objects import DeleteObject
from metaraft.protocol.commands.replication import SetReplication
from metaraft.protocol.commands.steward import ConfirmClock
from metaraft.protocol.commands.targets import SetTarget
from metaraft.protocol.inventory import Inventory, InventoryDefinition
from metaraft.protocol.jobs import JobStarter
from metaraft.protocol.locks import DAY_MS, BucketLock, DefaultRetention, Lock, Retention
from metaraft.protocol.model import Replicated, VersionSelector
from metaraft.protocol.named_keys import KeyVersion
from metaraft.protocol.queries.replication import ListLinks
from metaraft.protocol.replication import ReplicationRoute, ReplicationRuleSet
from metaraft.protocol.results import Failed
from metaraft.protocol.targets import Target
from metaraft.rows.lookups import read_cluster_state
from tests.metaraft.clock_leader import HOUR_MS, TEN_YEARS_MS, Leader
from tests.metaraft.metadata import START_MS, put
from tests.metaraft.state.key_commands import ID, put_under, wrapped

IN_1970 = 60_000 - START_MS
WRONG = [8 * HOUR_MS, -8 * HOUR_MS, 5 * DAY_MS, TEN_YEARS_MS, IN_1970]


class Server(Leader):
    """Has a bucket with a default retention of one day."""

    def __init__(self, wrong_ms=0, *, is_trusted=False, level=LEVEL):
        super().__init__(level, wrong_ms, is_trusted)
        self.do(CreateBucket("locked", "", Replicated(3), lock=BucketLock(DefaultRetention("COMPLIANCE", days=1))))

    def boot(self, down_ms, wrong_ms=0):
        self.wrong_ms, self.is_synchronized = wrong_ms, False
        self.restart(down_ms)

    def synchronize(self, wrong_ms=0):
        self.wrong_ms, self.is_synchronized = wrong_ms, True
        self.run(1000)

    def lock(self, *, is_default, period_ms=DAY_MS):
        lock = None if is_default else Lock(Retention("COMPLIANCE", self.real_ms + period_ms))
        return VersionSelector(self.do(replace(put("k", bucket="locked", bucket_id=2), lock=lock)).revision)

    def can_delete(self, version):
        return not isinstance(self.do(DeleteObject("locked", "k", which=version)), Failed)

    def age_ms(self, date_ms):
        state = read_cluster_state(self.metadata.rows)
        return state.expiry_ms - state.expiry_time_of(date_ms)


@pytest.mark.parametrize("is_first_boot", [False, True])
@pytest.mark.parametrize("wrong_ms", WRONG)
def test_dates_ages_and_waits_are_right_once_the_clock_is(wrong_ms, is_first_boot):
    server = Server(wrong_ms * is_first_boot)
    if not is_first_boot:
        server.synchronize()
        server.boot(10 * HOUR_MS, wrong_ms)
    misdated_ms = server.date_ms()
    server.synchronize()
    assert server.date_ms() == server.clock.expiry_clock.trusted_now_ms == server.real_ms
    state_time_ms = server.metadata.machine.state_time_ms
    server.run(HOUR_MS)
    assert server.age_ms(misdated_ms) == HOUR_MS + 1000
    assert server.metadata.machine.state_time_ms == state_time_ms + HOUR_MS


@pytest.mark.parametrize(("is_default", "has_daemon"), [(False, True), (True, True), (True, False)])
@pytest.mark.parametrize("down_ms", [8 * HOUR_MS, 400 * DAY_MS])
def test_a_downtime_delays_no_later_period(down_ms, is_default, has_daemon):
    server = Server()
    server.is_synchronized = has_daemon
    server.restart(0)
    server.restart(down_ms)
    version, date_ms = server.lock(is_default=is_default), server.date_ms()
    server.run(DAY_MS - 1)
    assert not server.can_delete(version)
    server.run(1)
    assert server.can_delete(version)
    assert server.age_ms(date_ms) == DAY_MS
    assert read_cluster_state(server.metadata.rows).date_before(DAY_MS - HOUR_MS) == date_ms + HOUR_MS


@pytest.mark.parametrize("is_trusted", [False, True])
def test_a_holiday_counts_only_by_a_trusted_and_synchronized_clock(is_trusted):
    server = Server(is_trusted=is_trusted)
    server.synchronize()
    version, date_ms = server.lock(is_default=False), server.date_ms()
    server.boot(21 * DAY_MS)
    assert not server.can_delete(version)
    server.synchronize()
    assert server.can_delete(version) == is_trusted
    server.restart(10 * HOUR_MS)
    assert server.age_ms(date_ms) == 21 * DAY_MS * is_trusted + 10 * HOUR_MS + 1000


@pytest.mark.parametrize("longer_ms", [0, 1000])
def test_a_lying_time_server_ends_no_lock_even_if_the_lock_is_extended(longer_ms):
    server = Server()
    server.synchronize()
    version, until_ms = server.lock(is_default=False), server.real_ms + DAY_MS
    server.boot(0)
    server.synchronize(23 * HOUR_MS)
    extended = server.do(
        SetRetention("locked", "k", which=version, retention=Retention("COMPLIANCE", until_ms + longer_ms))
    )
    assert not isinstance(extended, Failed)
    server.run(2 * HOUR_MS)
    assert not server.can_delete(version)


@pytest.mark.parametrize("has_daemon", [False, True])
@pytest.mark.parametrize("is_locked_first", [False, True])
def test_a_clock_that_was_ahead_at_the_first_start_ends_no_lock(is_locked_first, has_daemon):
    server = Server(year_ms := 365 * DAY_MS)
    server.is_synchronized = has_daemon
    server.restart(0)
    period_ms = year_ms + DAY_MS if is_locked_first else DAY_MS
    version = server.lock(is_default=False, period_ms=period_ms) if is_locked_first else None
    server.wrong_ms = 0
    server.restart(0)
    version = version or server.lock(is_default=False)
    server.run(period_ms - HOUR_MS)
    server.boot(0, TEN_YEARS_MS)
    assert not server.can_delete(version)
    server.boot(0)
    server.run(HOUR_MS)
    assert server.can_delete(version)


@pytest.mark.parametrize(("was_synchronized", "wrong_ms"), [(True, -400 * DAY_MS), (False, IN_1970)])
def test_a_boot_with_an_old_date_delays_no_lock(was_synchronized, wrong_ms):
    server = Server()
    server.is_synchronized = was_synchronized
    server.restart(0)
    version = server.lock(is_default=False)
    server.boot(0, wrong_ms)
    server.boot(0)
    server.run(DAY_MS)
    assert server.can_delete(version)


def test_the_key_of_a_version_stays_although_the_lock_was_dated_too_early():
    server, remove = Server(is_trusted=True), RemoveNamedKey("k", in_use=True)
    server.synchronize()
    server.do(AddNamedKey("k", ID, KeyVersion(1, b"one")))
    server.boot(21 * DAY_MS, IN_1970)
    server.do(replace(put_under("k", wrapped()), bucket="locked", bucket_id=2))
    server.synchronize()
    assert server.do(remove).code == "ObjectLocked"
    server.run(DAY_MS)
    assert not isinstance(server.do(remove), Failed)


def test_a_version_that_is_dated_ahead_has_waited_for_replication_since_it_was_written():
    server = Server()
    server.synchronize()
    server.do(SetVersioning("b", "enabled"))
    server.do(SetTarget(Target("t", "s3", "http://t")))
    server.do(SetReplication("b", ReplicationRuleSet(b"x", ("t",), (ReplicationRoute("t"),))))
    server.boot(0, TEN_YEARS_MS)
    written_ms, _ = server.real_ms, server.date_ms()
    server.synchronize()
    server.run(HOUR_MS)
    assert [since_ms for _, since_ms in server.metadata.ask(ListLinks()).links] == [written_ms]


@pytest.mark.parametrize("seed", range(12))
def test_no_series_of_boots_ends_a_period_early(seed):
    rng = Random(seed)
    server, locks, dates = Server(rng.choice([0, *WRONG]), is_trusted=bool(seed % 2)), {}, {}
    server.synchronize()
    for _ in range(150):
        if (draw := rng.random()) < 0.3:
            server.boot(rng.choice((0, HOUR_MS, 10 * HOUR_MS, 20 * DAY_MS)), rng.choice([0, 0, *WRONG]))
        elif draw < 0.5:
            server.synchronize()
        elif draw < 0.55 and server.is_synchronized:
            server.do(ConfirmClock(server.real_ms))
        else:
            server.run(rng.randrange(5 * HOUR_MS))
        locks[server.lock(is_default=rng.random() < 0.5)] = dates[server.date_ms()] = server.real_ms
        for version in [one for one in [*locks][-6:] if server.can_delete(one)]:
            assert server.real_ms - locks.pop(version) >= DAY_MS - TOLERANCE_MS
        for date_ms in [*dates][-8:] + rng.sample([*dates], 1):
            assert server.age_ms(date_ms) <= server.real_ms - dates[date_ms] + TOLERANCE_MS


@pytest.mark.parametrize("seed", range(12))
def test_without_a_time_daemon_no_lock_ends_early_once_the_clock_has_been_right(seed):
    rng = Random(seed)
    server, locks = Server(rng.choice(WRONG)), {}
    server.boot(0)
    for _ in range(100):
        if rng.random() < 0.4:
            server.boot(rng.choice((0, HOUR_MS, 20 * DAY_MS)), rng.choice([0, 0, *WRONG]))
        else:
            server.run(rng.randrange(5 * HOUR_MS))
        locks[server.lock(is_default=False)] = server.real_ms
        for version in [one for one in [*locks][-6:] if server.can_delete(one)]:
            assert server.real_ms - locks.pop(version) >= DAY_MS - TOLERANCE_MS


def test_a_server_without_a_time_daemon_keeps_expiring_after_many_nights():
    server, dates = Server(), []
    for _ in range(365):
        server.boot(10 * HOUR_MS)
        dates.append(server.date_ms())
        server.run(14 * HOUR_MS)
    assert len(server.clock.ranges) == DATE_RANGES_MAX
    for days in (1, 3, 30, 300):
        assert 0.5 <= server.age_ms(dates[-days]) / (days * 14 * HOUR_MS) <= 1


@pytest.mark.parametrize("level", [6, 7])
@pytest.mark.parametrize("code", ["", "DiskFull", None])
def test_a_backup_is_due_if_its_schedule_counts_from_the_future(code, level):
    server, start = Server(level=level), StartBackup("/saved", "host", full=True, scheduled=True)
    server.boot(0, TEN_YEARS_MS)
    server.do(SetBackupSchedule("/saved", BackupSchedule(3600)))
    if code is not None:
        server.do(ReportBackup(start.destination, server.do(start).revision, BackupProgress(), ended=True, code=code))
    server.synchronize()
    assert isinstance(server.do(start), Failed) == (level == 6)


def test_what_is_written_after_a_pause_of_the_machine_does_not_age_when_a_restart_counts_the_pause():
    server = Server()
    server.synchronize()
    before_ms = server.date_ms()
    server.synchronize(5 * DAY_MS)  # the wall clock is right, and the monotonic clock has missed five days
    after_ms = server.date_ms()
    server.restart(0)
    assert (server.age_ms(before_ms), server.age_ms(after_ms)) == (5 * DAY_MS + 1000, 0)


def test_a_short_restart_before_a_wrong_date_adds_nothing_to_its_age():
    server = Server()
    server.boot(600_000, TEN_YEARS_MS)
    date_ms = server.date_ms()
    server.boot(0)
    assert server.age_ms(date_ms) == 0


def test_a_daily_inventory_is_due_after_a_clock_that_was_some_days_ahead():
    inventory = Inventory("i", InventoryDefinition(b"", JobStarter("ann", "ann"), 1), START_MS + 5 * DAY_MS)
    assert [inventory.is_due(START_MS + days * DAY_MS) for days in (0, 4, 5)] == [True, False, True]
