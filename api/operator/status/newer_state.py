"""In the status: that no space is freed because a drive has, or may have, a newer state of the metadata."""

from api.operator.status.report import Report, Survey, listed


def read(survey: Survey, report: Report) -> None:
    """Name the reason and both ways out."""
    members = survey.facts.members
    for member in members:
        for folder in member.mirror.ahead if member.mirror else ():
            text = (
                f"the folder of {member.name} was set back, or a drive is from a copy that was started. The mirror "
                f"{folder} has changes that {member.name} lacks, so no space is freed: to give them up, delete that "
                "mirror; to get them in place of the member's, stop the cluster and recover"
            )
            report.add("degraded", text, "recover", "--from", folder, host=member.host, node=member.name)
    unsure = [one for one in members if one.role == "unreachable" or (one.mirror and one.mirror.awaited)]
    disks = sorted({disk for one in unsure if one.mirror for disk in one.mirror.awaited})
    if disks and 2 * len(unsure) >= len(members):
        text = (
            f"no space is freed for up to a day, because newer metadata may be on {listed(disks)}, unreadable since a "
            "start: mount the drive, or else replace or remove the disk"
        )
        report.add("degraded" if any(node.nearly_full for node in survey.daemons) else "advice", text, "disk", "list")
