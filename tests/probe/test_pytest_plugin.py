"""The pytest plugin, in a pytest run of its own."""

import inspect
import os
import subprocess
import sys

import pytest

import pytest_trilith
from tests.folders import short_folder
from tests.polling import block_until

pytestmark = pytest.mark.probe

TESTS = """
import botocore.session, pytest

session = botocore.session.get_session()

@pytest.mark.parametrize("number", range(3))
def test_nothing_is_left(trilith_store, number):
    s3, iam = map(session.create_client, ("s3", "iam"))
    assert s3.meta.endpoint_url == iam.meta.endpoint_url == trilith_store.endpoint
    assert s3.list_buckets()["Buckets"] == []
    iam.create_user(UserName="ann")
    s3.create_bucket(Bucket="same", ObjectLockEnabledForBucket=True)
    lock = {"ObjectLockMode": "COMPLIANCE", "ObjectLockRetainUntilDate": "2099-01-01"}
    for body in (bytes(50_000), bytes(3_000_000)):
        s3.put_object(Bucket="same", Key="a", Body=body, **lock)
        assert s3.get_object(Bucket="same", Key="a")["Body"].read() == body
"""


def run_pytest(tests, *options):
    """The output of a run, after its servers have removed their folders."""
    with short_folder() as folder:
        (folder / "test_it.py").write_text(tests)
        line = [sys.executable, "-m", "pytest", "-q", "-p", "pytest_trilith", *options]
        variables = os.environ | {"PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1", "TMPDIR": str(folder), "AWS_PROFILE": "other"}
        done = subprocess.run(line, cwd=folder, env=variables, capture_output=True, text=True, check=False)
        block_until(lambda: not any(folder.glob("trilith-*")))
    return done.stdout


@pytest.mark.guarantee
def test_each_test_has_an_empty_store():
    assert "3 passed" in run_pytest(TESTS)


def test_each_worker_has_its_own_store_which_can_follow_aws():
    assert "3 passed" in run_pytest(TESTS, "-p", "xdist", "-n", "2", "-o", "trilith_like_minio=false")


def test_the_server_ends_with_a_killed_pytest():
    tests = "import os\ndef test(trilith_store): print('started', flush=True); os.kill(os.getpid(), 9)"
    assert run_pytest(tests, "-s") == "started\n"


@pytest.mark.guarantee
@pytest.mark.parametrize("fixture", ["trilith_server", "trilith_store"])
def test_the_signature_of_a_fixture_can_be_read_as_an_old_pytest_does(fixture):
    assert inspect.signature(inspect.unwrap(getattr(pytest_trilith, fixture))).parameters


@pytest.mark.guarantee
def test_the_plugin_imports_nothing_of_the_store():
    assert "1 passed" in run_pytest("import sys\ndef test(): assert not {'trilith', 'trio', 'api'} & {*sys.modules}")
