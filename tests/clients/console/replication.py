"""Steps with the replication of a bucket."""

import json
import socket

from browser import Visitor


def replicate_a_bucket(visitor: Visitor) -> None:
    """A bucket gets a rule for a target that is down. The lag and the error are shown, and the rule is removed."""
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        url = f"s3+http://127.0.0.1:{closed.getsockname()[1]}/copies"
        target = {"name": "far", "url": url, "user": "key", "secret": "secret"}
        visitor.call("POST", "operator/targets", json.dumps(target))
        visitor.call("PUT", "rest/buckets/mirrored")
        visitor.call("PUT", "rest/buckets/mirrored/versioning", '{"versioning": "enabled"}')
        visitor.call("PUT", "rest/buckets/mirrored/objects/%3Cb%3E1")
        visitor.go("settings/mirrored")
        visitor.press("Replicate to a target")
        visitor.page.locator("dialog[open] input[name=target]").fill("far")
        visitor.field("Only this folder").fill("<b>")
        visitor.field("Include all keys that begin with this name").check()
        visitor.audit()
        visitor.finish("Replicate to a target", "Replicate")
        visitor.see("Objects whose keys begin with <b> and their deletions")
        visitor.see("1 version (0 bytes)")
        visitor.see("The target cannot be used")
        visitor.go("buckets")
        visitor.press("mirrored: replication errors", "link")
        visitor.press("Verify replicas")
        visitor.finish("Verify the replicas at far", "Verify")
        visitor.see("Verifying: 0 versions compared")
        visitor.audit()
        visitor.press("Stop verifying")
        visitor.finish("Stop verifying", "Stop")
        visitor.see("The replicas have not been verified")
        visitor.page.get_by_role("button", name="Remove the replication rule").click()
        visitor.finish("Remove the rule", "Remove")
        visitor.see("Not replicated")
        visitor.go("targets")
        visitor.press("Change far")
        visitor.page.locator("dialog[open] input[value=tags]").check()
        visitor.audit()
        visitor.finish("Change the target", "Save")
        visitor.see("Replicas may lack: tags")
        visitor.call("DELETE", "operator/targets/far")
