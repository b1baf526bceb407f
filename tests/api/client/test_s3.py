"""The errors of an S3 server get details, so that no caller reads their messages."""

import pytest

from api.client.s3 import S3Client, server_reason_of
from api.protocols.s3.protocol.errors import error_response, s3_error_message
from cluster.errors import Refused
from tests.api.client.http_script import answering, scripted
from trilith._client.settings import ConnectionSettings


@pytest.mark.parametrize(("code", "lock"), [("ObjectLocked", ": a legal hold"), ("AccessDenied", None)])
def test_a_lock_differs_from_a_missing_right(code, lock):
    sent = Refused(code, "a legal hold")
    with (
        scripted(answering(403, error_response(sent, "request", "host", "/b/k").body)) as script,
        S3Client(ConnectionSettings(script.endpoint, "key", "secret")) as client,
        pytest.raises(Refused) as raised,
    ):
        client.call("DELETE", "/b/k")
    error = raised.value
    assert (error.code, error.detail.get("lock"), server_reason_of(error)) == (
        "AccessDenied",
        lock,
        s3_error_message(sent),
    )
