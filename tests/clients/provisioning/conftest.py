"""An environment in which the tools reach nothing but the cluster."""

import pytest


@pytest.fixture
def programs(programs):
    """The cluster is also the proxy for every other host. So Terraform reaches S3 Control at ACCOUNT.127.0.0.1
    without a name server, and a request for any other host fails here."""
    endpoint = programs.store.access.endpoint
    programs.environ |= {
        "AWS_ENDPOINT_URL": endpoint,
        "HTTP_PROXY": endpoint,
        "HTTPS_PROXY": endpoint,
        "NO_PROXY": "127.0.0.1",
        "CHECKPOINT_DISABLE": "1",
    }
    return programs
