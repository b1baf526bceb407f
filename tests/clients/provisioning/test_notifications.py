"""Real clients set notification rules and read them back unchanged. The webhook is Python's own server."""

import json
import shutil
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from threading import Thread

import pytest

from tests.clients.aws_command import aws  # noqa: F401 - a fixture
from tests.clients.minio_server import minio  # noqa: F401 - a fixture
from tests.clients.programs import Client
from tests.clients.provisioning.provisioned import client
from tests.clients.provisioning.terraform import FOLDER, Terraform
from tests.clients.scenarios.steps import new_name
from tests.polling import block_until

pytestmark = pytest.mark.clients

RESOURCE = """
resource "aws_s3_bucket_notification" "photos" {
  bucket = aws_s3_bucket.photos.id
  queue {
    queue_arn     = "ARN"
    events        = ["s3:ObjectCreated:*"]
    filter_prefix = "in/"
    filter_suffix = ".jpg"
  }
  topic {
    topic_arn = "ARN"
    events    = ["s3:ObjectRemoved:*", "s3:LifecycleExpiration:*"]
  }
  lambda_function {
    id                  = "tags"
    lambda_function_arn = "ARN"
    events              = ["s3:ObjectTagging:Put"]
  }
}
"""


class Hook(ThreadingHTTPServer):
    """A webhook, and a target for it once `add` has run."""

    class Handler(BaseHTTPRequestHandler):
        def do_POST(self):
            body = self.rfile.read(int(self.headers["content-length"] or 0))
            self.server.records += json.loads(body or "{}").get("Records", [])
            self.send_response(200)
            self.end_headers()

    def __init__(self, programs):
        super().__init__(("127.0.0.1", 0), self.Handler)
        self.programs, self.records = programs, []
        self.name, self.url = new_name("hook"), f"http://127.0.0.1:{self.server_port}/"

    def add(self):
        endpoint = self.programs.store.roles.access(operator=True).endpoint
        return self.programs.trilith("target", "add", self.name, self.url, "--endpoint", endpoint).strip()

    def wait_for(self, *events):
        block_until(lambda: [record["eventName"] for record in self.records], lambda names: names == [*events])


@pytest.fixture
def hook(programs):
    with Hook(programs) as server:
        Thread(target=server.serve_forever).start()
        yield server
        server.shutdown()


def configuration(arn):
    key = {"Key": {"FilterRules": [{"Name": "prefix", "Value": "in/ ü"}, {"Name": "Suffix", "Value": ".jpg"}]}}
    return {
        "TopicConfigurations": [{"Id": "a", "TopicArn": arn, "Events": ["s3:ObjectRemoved:*"]}],
        "QueueConfigurations": [{"Id": "b", "QueueArn": arn, "Events": ["s3:ObjectCreated:*"], "Filter": key}],
        "LambdaFunctionConfigurations": [{"Id": "c", "LambdaFunctionArn": arn, "Events": ["s3:ObjectTagging:*"]}],
    }


def test_botocore(store, hook):
    s3, bucket, wanted = client(store, "s3"), new_name("notify"), configuration(hook.add())
    s3.create_bucket(Bucket=bucket)
    s3.put_bucket_notification_configuration(Bucket=bucket, NotificationConfiguration=wanted)
    found = s3.get_bucket_notification_configuration(Bucket=bucket)
    assert found == wanted | {"ResponseMetadata": found["ResponseMetadata"]}
    s3.put_object(Bucket=bucket, Key="other")
    s3.copy_object(Bucket=bucket, Key="in/ ü.jpg", CopySource=f"{bucket}/other")
    s3.delete_objects(Bucket=bucket, Delete={"Objects": [{"Key": "in/ ü.jpg"}]})
    hook.wait_for("ObjectCreated:Copy", "ObjectRemoved:Delete")


def test_the_aws_cli(aws, hook):  # noqa: F811 - the fixture
    bucket, wanted = new_name("notify"), configuration(hook.add())
    aws.api("create-bucket", bucket=bucket)
    put = ("put-bucket-notification-configuration", "--skip-destination-validation")
    aws.api(*put, bucket=bucket, notification_configuration=wanted)
    assert aws.api("get-bucket-notification-configuration", bucket=bucket) == wanted


def test_terraform(programs, hook):
    file = programs.home / "notification.tf"
    file.write_text(RESOURCE.replace("ARN", hook.add()))
    terraform = Terraform(programs, [FOLDER / "bucket.tf", file])
    terraform.apply({})
    terraform("destroy", "-auto-approve")


@pytest.fixture
def mc(programs):
    if not (shutil.which("minio") and shutil.which("mc")):
        pytest.skip("needs minio and mc on PATH")
    access = programs.store.access
    programs.environ["MC_HOST_new"] = access.endpoint.replace("//", f"//{access.access_key}:{access.secret_key}@")
    return Client(programs, "mc", "--config-dir", programs.home / "mc", scheme="new/")


def test_mc(mc, hook):
    bucket, arn = mc.bucket("notify"), hook.add()
    mc("event", "add", bucket, arn, refused="reads cause no events")
    mc("event", "add", bucket, arn, "--event", "put,delete", "--prefix", "in/")
    listed = json.loads(mc("event", "ls", bucket, "--json"))
    assert (listed["arn"], listed["prefix"], listed["event"]) == (
        arn,
        "in/",
        ["s3:ObjectCreated:*", "s3:ObjectRemoved:*"],
    )
    mc("pipe", f"{bucket}/in/a", given=b"a")
    block_until(lambda: hook.records)
    mc("event", "rm", bucket, arn, "--event", "put,delete", "--prefix", "in/")
    assert mc("event", "ls", bucket) == ""


@pytest.fixture
def minio_target(programs, hook):
    """Must precede the fixture `minio`."""
    programs.environ |= {"MINIO_NOTIFY_WEBHOOK_ENABLE_OLD": "on", "MINIO_NOTIFY_WEBHOOK_ENDPOINT_OLD": hook.url}
    hook.name = "OLD"


@pytest.mark.usefixtures("minio_target")
def test_an_import_copies_the_rules_of_minio_once_their_target_exists(programs, hook, mc, minio):  # noqa: F811 - as above
    bucket = new_name("notify")
    mc("mb", f"old/{bucket}")
    mc("event", "add", f"old/{bucket}", "arn:minio:sqs::OLD:webhook")
    line = ("import", "s3", minio, "--endpoint", programs.store.access.endpoint, "--json")
    reads, missing = sorted(
        json.loads(programs.trilith(*line, refused="not_copied"))["not_copied"], key=lambda text: "'OLD'" in text
    )
    assert "s3:ObjectAccessed:*" in reads
    assert "there is no target 'OLD'" in missing
    hook.add()
    assert json.loads(programs.trilith(*line, refused="not_copied"))["not_copied"] == [reads]
    client(programs.store, "s3").put_object(Bucket=bucket, Key="key")
    hook.wait_for("ObjectCreated:Put")
