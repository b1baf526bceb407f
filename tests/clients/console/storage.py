"""Steps with the ways to store objects: coding, rewrites, storage classes and archives.

The cluster has three disks, and the archive GLACIER on the same disks.
"""

import re

from browser import Visitor

LARGE = "x" * (1 << 20)
"""The smallest content that is coded."""


def code_a_bucket(visitor: Visitor) -> None:
    """A coding that needs more disks is refused. Another one converts the bucket, which then returns to copies."""
    page = visitor.page
    visitor.call("PUT", "rest/buckets/coded")
    visitor.call("PUT", "rest/buckets/coded/objects/large", LARGE)
    visitor.go("settings/coded")
    visitor.press("Change the storage")
    page.get_by_role("radio", name="Erasure coding").check()
    fragments = page.get_by_label("Data and parity fragments")
    fragments.fill("4+2")
    visitor.see("4+2 needs 6 disks")
    fragments.fill("auto")
    visitor.see("The bucket would use 1.5 MiB on the disks, instead of 3.0 MiB.")
    visitor.audit()
    visitor.finish("Copies or erasure coding", "Save")
    visitor.see("Objects of 1 MiB or more use erasure coding 2+1.")
    page.get_by_text("are being converted").wait_for(state="detached")
    visitor.go("buckets")
    page.get_by_role("row", name="coded").get_by_text("EC 2+1").wait_for()
    visitor.go("cluster")
    for scheme in ("with 3 copies", "with erasure coding 2+1"):
        page.get_by_text(re.compile(rf"About \d.* usable for new objects {re.escape(scheme)}\.")).wait_for()
    visitor.go("settings/coded")
    visitor.press("Change the storage")
    assert fragments.input_value() == "2+1"
    page.get_by_role("radio", name="Copies").check()
    visitor.field("Number of copies").fill("3")
    visitor.finish("Copies or erasure coding", "Save")
    visitor.see("Each object has 3 copies.")


def compress_a_bucket(visitor: Visitor) -> None:
    """A bucket compresses the object that it has, and shows the saving."""
    visitor.call("PUT", "rest/buckets/text")
    visitor.call("PUT", "rest/buckets/text/objects/log", "line\n" * 20_000)
    visitor.go("settings/text")
    visitor.see("New objects are stored without compression.")
    visitor.press("Change the compression")
    for name in ("compress", "existing"):
        visitor.page.locator(f"[name={name}]").check()
    visitor.audit()
    visitor.finish("Compression", "Save")
    visitor.see("New and existing objects are compressed, unless they are encrypted.")
    visitor.see("which saves 99 %")


def read_rewrite(visitor: Visitor) -> None:
    """A rewrite that fails because of a disabled key is shown with its cause, also in the list of buckets."""
    visitor.call("PUT", "rest/buckets/blocked")
    visitor.call("POST", "operator/kms", '{"name": "paused"}')
    visitor.call("PUT", "rest/buckets/blocked/encryption", '{"mode": "SSE-KMS", "key": "paused"}')
    visitor.call("PUT", "rest/buckets/blocked/objects/large", LARGE)
    visitor.call("PUT", "operator/kms/paused", '{"enabled": false}')
    visitor.call("PUT", "rest/buckets/blocked/compression", '{"compress": true, "encrypted": true, "existing": true}')
    visitor.go("settings/blocked")
    visitor.see("1 failed, such as large: the key 'paused' is disabled")
    visitor.audit()
    visitor.go("buckets")
    visitor.audit()
    visitor.press("blocked: rewrite errors", "link")
    visitor.see("Existing objects are being rewritten")
    visitor.call("PUT", "operator/kms/paused", '{"enabled": true}')


def add_transition(visitor: Visitor) -> None:
    """The form of a rule offers the classes that the cluster has."""
    visitor.call("PUT", "rest/buckets/aging")
    visitor.go("settings/aging")
    visitor.press("Add a rule")
    visitor.see("Move to a colder storage class").click()
    assert visitor.page.locator("dialog[open] option").all_inner_texts() == ["GLACIER", "GLACIER"]
    visitor.field("Move objects after (days)").fill("30")
    visitor.field("Move previous versions after (days)").fill("7")
    visitor.press("Preview")
    visitor.see("Today the rule would delete 0 objects")
    visitor.audit()
    visitor.finish("New rule", "Add the rule")
    visitor.see("move to GLACIER after 30 days; move previous versions to GLACIER after 7 days")


def edit_classes(visitor: Visitor) -> None:
    """A class is added and removed. Disks that STANDARD needs are refused, and so is the removal of a class in use."""
    page = visitor.page
    visitor.go("cluster")
    visitor.press("Add a class")
    page.locator("dialog[open] select").select_option("STANDARD_IA")
    visitor.field("Number of copies").fill("2")
    visitor.audit()
    visitor.finish("New storage class", "Add")
    row = page.get_by_role("row", name="STANDARD_IA 2 copies shared with STANDARD")
    row.wait_for()
    visitor.press("Change the disks of STANDARD_IA")
    visitor.settle()
    boxes = page.locator("dialog[open] input[name=disks]").all()
    assert len(boxes) == 3
    for box in boxes:
        box.check()
    visitor.press("Save")
    page.locator("dialog[open] .problem").get_by_text("STANDARD").wait_for()
    for box in boxes:
        box.uncheck()
    visitor.finish("Disks of STANDARD_IA", "Save")
    visitor.press("Remove STANDARD_IA")
    visitor.finish("Remove the class", "Remove")
    row.wait_for(state="detached")
    visitor.press("Remove GLACIER")
    visitor.press("Remove")
    page.locator("dialog[open] .problem").wait_for()
    visitor.finish("Remove the class", "Cancel")


def restore_from_archive(visitor: Visitor) -> None:
    """An archived object is counted in its class, and can be read once it is restored."""
    page = visitor.page
    visitor.call("PUT", "rest/buckets/records")
    visitor.call("PUT", "rest/buckets/records/objects/old.txt", "long ago", {"x-amz-storage-class": "GLACIER"})
    visitor.go("buckets/records/")
    visitor.press("Download old.txt")
    visitor.see("Open it and restore it first.")
    visitor.press("old.txt", "link")
    visitor.see("This object is archived.")
    assert page.get_by_role("button", name="Download", exact=True).is_disabled()
    visitor.press("Restore it")
    visitor.audit()
    visitor.finish("Restore from the archive", "Restore")
    visitor.see("Restored until")
    page.frame_locator("iframe.preview").get_by_text("long ago").wait_for()
    with page.expect_download() as download:
        visitor.press("Download")
    assert download.value.path().read_bytes() == b"long ago"
    visitor.go("cluster")
    page.get_by_role("row", name="GLACIER archive").get_by_text("8 bytes in 1 version").wait_for()
