"""The status section for proxies that forward requests, but are not listed in `s3.trusted_proxies`."""

from ipaddress import ip_address, ip_network

from api.operator.status.report import SectionReport, StatusInputs, join_names


def read(survey: StatusInputs, report: SectionReport) -> None:
    """Report proxies that are not trusted. This is reported only as advice, not as a problem, because any client can
    send proxy headers."""
    trusted = survey.config.s3.trusted_proxies
    networks = [ip_network(one, strict=False) for one in trusted]
    seen = filter(None, survey.workers.unknown_proxies)
    if found := [one for one in seen if not any(ip_address(one) in network for network in networks)]:
        text = (
            f"requests are forwarded by {join_names(found)}, so logs and limits see all those clients as one, and "
            "aws:SourceIp must allow the proxy too; trust the proxy if it is yours"
        )
        report.add("advice", text, "settings", "set", f"s3.trusted_proxies={','.join((*trusted, *found))}")
