"""Puts into words what the cluster and each storage class can lose. The console and the commands only print the words.

* A statement is about drives and hosts, because the disks on one drive fail together.
* No storage class claims more than the layout (`api.operator.status.protection`).
* The statement about the cluster is that of its weakest storage class.
"""

from api.operator.schema import ClassFacts, ProtectionFacts, StatusFacts, ToleranceFacts
from api.operator.status.protection import PAIR_TOLERANCE
from cluster.text import plural


def add_tolerance(facts: StatusFacts) -> None:
    """Add the statements to a status whose sections have all been read. They stay None if the layout is unknown."""
    if (protection := facts.protection) is None or not facts.classes:
        return
    is_impaired = bool(facts.under_replicated or facts.crowded) or any(host.state != "up" for host in facts.hosts)
    for index, one in enumerate(facts.classes):
        single = 0 if index else protection.single_copy_buckets
        one.tolerance = describe_tolerance(protection, one, single_copy_buckets=single, is_impaired=is_impaired)
    weakest = min(facts.classes, key=lambda one: (not one.shortage, one.survives_drives, one.survives_disks))
    facts.tolerance = weakest.tolerance


def describe_tolerance(
    protection: ProtectionFacts, storage_class: ClassFacts, *, single_copy_buckets: int, is_impaired: bool
) -> ToleranceFacts:
    """Return what a storage class can lose. The cluster `is_impaired` while a node is down or a repair is due."""
    drives = storage_class.survives_drives
    risk = "the metadata may need recovery" if storage_class.may_need_recovery else "writes may stop"
    objects = f"; objects survive losing {plural(drives, 'drive')}, but {risk}"
    if protection.drive_risk == PAIR_TOLERANCE and drives and not is_impaired:
        return ToleranceFacts("any one drive", "without losing data, but writes stop until that drive is replaced")
    if not protection.survives_drive and not protection.survives_host:
        reason = protection.drive_risk or "one failed drive can lose data or stop the cluster"
        is_proven = bool(drives and protection.drive_risk) and not is_impaired
        return ToleranceFacts("not every drive" if drives else "no drive", reason + objects * is_proven)
    if storage_class.shortage:
        return ToleranceFacts("less than usual", storage_class.shortage)
    losses = "any one host" if protection.survives_host else "any one drive"
    if is_impaired:
        return ToleranceFacts("less than usual", f"{losses}, once everything is up and repaired")
    if single_copy_buckets:
        return ToleranceFacts(losses, f"except for {plural(single_copy_buckets, 'bucket')} with one copy")
    if not protection.survives_drive:
        return ToleranceFacts(losses, "but not the drive that several hosts share")
    return ToleranceFacts(losses, "without losing data or stopping" + objects * (drives > 1))
