"""Steps with the replication of a bucket."""

import json
import socket

from browser import Visitor


def replicate_a_bucket(visitor: Visitor) -> None:
    """A bucket gets a rule for a target that is down. The lag and the error are shown, and the rule is removed."""

    def call(method: str, path: str, document: object = None) -> None:
        options = {"method": method, "headers": {"x-console": "1"}, "body": document and json.dumps(document)}
        assert visitor.page.evaluate("async ([path, options]) => (await fetch(path, options)).ok", [path, options])

    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        url = f"s3+http://127.0.0.1:{closed.getsockname()[1]}/copies"
        call("POST", "api/operator/targets", {"name": "far", "url": url, "user": "key", "secret": "secret"})
        call("PUT", "api/rest/buckets/mirrored")
        call("PUT", "api/rest/buckets/mirrored/versioning", {"versioning": "enabled"})
        call("PUT", "api/rest/buckets/mirrored/objects/%3Cb%3E1")
        visitor.go("settings/mirrored")
        visitor.press("Replicate to a target")
        visitor.page.locator("dialog[open] input[name=target]").fill("far")
        visitor.field("Keys that begin with").fill("<b>")
        visitor.audit()
        visitor.finish("Replicate to a target", "Replicate")
        visitor.see("Objects in <b> and their deletions")
        visitor.see("1 version (0 bytes)")
        visitor.see("The target cannot be used")
        visitor.audit()
        visitor.page.get_by_role("button", name="Remove the replication rule").click()
        visitor.finish("Remove the rule", "Remove")
        visitor.see("Not replicated")
        call("DELETE", "api/operator/targets/far")
