"""Steps with objects: upload, drop, look, share, tag, restore, delete, and continue an upload."""

import struct
import zlib
from base64 import b64encode
from hashlib import md5
from pathlib import Path

from browser import Visitor, fetch, written
from playwright.sync_api import Page, Request

HOSTILE = "<img src=x onerror=alert(1)>.html"
SCRIPT = b"<script>document.title = 'taken over'; alert(1)</script>"


def png(width: int, height: int) -> bytes:
    """A grey image."""

    def chunk(kind: bytes, data: bytes) -> bytes:
        return struct.pack(">I", len(data)) + kind + data + struct.pack(">I", zlib.crc32(kind + data))

    head = struct.pack(">IIBBBBB", width, height, 8, 0, 0, 0, 0)
    rows = zlib.compress(b"".join(b"\0" + bytes([128]) * width for _ in range(height)))
    return b"\x89PNG\r\n\x1a\n" + chunk(b"IHDR", head) + chunk(b"IDAT", rows) + chunk(b"IEND", b"")


def names(page: Page) -> list[str]:
    """The names in view."""
    return page.locator("tr[data-row] a.main").all_inner_texts()


def choose(page: Page, *files: Path) -> None:
    """Choose files to upload."""
    page.locator("main input[type=file][multiple]").set_input_files(files)


def upload_and_look(visitor: Visitor, folder: Path) -> None:
    """Files of several kinds appear in the list; previews show them, and nothing in them runs."""
    page = visitor.page
    files = [
        written(folder, "cat.png", png(40, 30)),
        written(folder, "note.txt", b"first draft"),
        written(folder, HOSTILE, SCRIPT),
    ]
    choose(page, *files)
    visitor.see("3 files uploaded")
    page.locator("tr[data-row]").nth(2).wait_for()
    assert names(page) == [HOSTILE, "cat.png", "note.txt"]
    visitor.see("pictures: 3 versions")

    visitor.press("cat.png", "link")
    image = page.get_by_alt_text("Preview of cat.png")
    image.wait_for()
    page.wait_for_timeout(500)
    assert image.evaluate("(image) => image.decode().then(() => image.naturalWidth)") == 40
    assert page.get_by_text("cache-control").count() == 0
    visitor.press("Show and verify the chunks")
    visitor.see("stored inline in the metadata")
    visitor.finish("Chunks", "Close")
    visitor.finish("cat.png", "Close")

    visitor.press(HOSTILE, "link")
    preview = page.frame_locator("iframe.preview")
    preview.get_by_text(SCRIPT.decode()).wait_for()  # as text
    assert "taken over" not in page.title()
    visitor.press("Share")
    visitor.press("Create a link")
    assert fetch(visitor.field("Link").input_value()) == SCRIPT
    visitor.finish("Share a link", "Close")
    visitor.finish(HOSTILE, "Close")


def drop_files(visitor: Visitor, folder: Path) -> None:
    """A dropped file and a dropped folder are stored in the open folder, with their paths. Dragged text is ignored."""
    page, many = visitor.page, 101  # Chromium lists a folder by a hundred entries
    paths = [written(folder, "loose.txt", b"dropped alone"), folder / "album"]
    for number in range(many):
        written(folder, f"album/inner/{number:03}.txt", b"dropped in a folder")
    visitor.go("buckets/default/inbox/")
    session, hint = page.context.new_cdp_session(page), page.get_by_text("Drop to upload to inbox")

    def drag(*kinds: str, **content: object) -> None:
        """As the window system does: a DataTransfer that a script makes cannot have folders."""
        data = {"items": [], "dragOperationsMask": 1} | content
        for kind in kinds:
            session.send("Input.dispatchDragEvent", {"type": kind, "x": 700, "y": 400, "data": data})

    visitor.see("Nothing here yet")
    files = [str(path) for path in paths]
    drag("dragEnter", "dragOver", files=files)
    hint.wait_for()
    drag("dragOver", "drop", files=files)
    hint.wait_for(state="detached")
    visitor.see(f"{many + 1} files uploaded")
    page.locator("tr[data-row]").nth(1).wait_for()
    assert [name.rstrip("/") for name in names(page)] == ["album", "loose.txt"]
    visitor.press("loose.txt", "link")
    page.frame_locator("iframe.preview").get_by_text("dropped alone").wait_for()
    visitor.go("buckets/default/inbox/album/inner/")
    visitor.see(f"{many} entries")
    drag("dragEnter", "dragOver", items=[{"mimeType": "text/plain", "data": "words"}])
    visitor.settle()
    assert page.get_by_text("Drop to upload").count() == 0
    visitor.close()


def change_objects(visitor: Visitor, folder: Path) -> None:
    """A second upload replaces nothing by itself. Previous versions and deleted objects come back."""
    page = visitor.page
    visitor.go("buckets/pictures/")
    choose(page, written(folder, "note.txt", b"second draft"))
    visitor.see("An object with this name already exists")
    visitor.press("Replace")
    page.locator(".uploads li.done").get_by_text("note.txt").first.wait_for()
    visitor.press("note.txt", "link")
    preview = page.frame_locator("iframe.preview")
    preview.get_by_text("second draft").wait_for()
    page.get_by_role("button", name="Restore the version").wait_for()
    for action in ("Download the version", "Delete the version"):
        buttons = page.get_by_role("button", name=action)
        first, second = buttons.evaluate_all("(all) => all.map((one) => one.getBoundingClientRect().x)")
        assert first == second, f"{action} is in two columns"
    page.get_by_role("button", name="Restore the version").click()
    preview.get_by_text("first draft").wait_for()

    visitor.press("Edit the tags")
    visitor.field("One tag per line, up to ten").fill("project=web site\nold")
    visitor.finish("Tags", "Save")
    visitor.see("project: web site")
    with page.expect_download() as download:
        visitor.press("Download")
    assert (download.value.suggested_filename, download.value.path().read_bytes()) == ("note.txt", b"first draft")
    visitor.finish("note.txt", "Close")

    page.get_by_label("Select all").check()
    visitor.see("3 selected")
    visitor.press("Delete")
    visitor.finish("Delete", "Delete")
    visitor.see("3 objects deleted.")
    visitor.see("Nothing here yet")
    visitor.press("Deleted")
    for name in ("cat.png", "note.txt"):
        visitor.press(name, "link")
        page.get_by_role("button", name="Restore the version").first.click()
        page.get_by_alt_text("Preview of").or_(page.locator("iframe.preview")).first.wait_for()
        visitor.finish(name, "Close")
    visitor.press("Deleted")
    page.locator("tr[data-row]").nth(1).wait_for()
    assert names(page) == ["cat.png", "note.txt"]


def resume_upload(visitor: Visitor, file: Path) -> None:
    """An upload waits while the connection is lost, and continues after a reload with the parts that are missing."""
    page, sent = visitor.page, list[str]()

    def note(request: Request) -> None:
        if request.method == "PUT" and "/parts/" in request.url:
            sent.append(request.url.partition("/parts/")[2].partition("?")[0])

    visitor.go("buckets/pictures/")
    page.on("requestfinished", note)
    page.on("dialog", lambda dialog: dialog.accept())  # whether to leave the page
    choose(page, file)
    while len(sent) < 2:
        page.wait_for_timeout(50)
    visitor.set_offline(True)
    visitor.see("Trying again")
    visitor.set_offline(False)
    page.reload()
    visitor.see("Interrupted uploads")
    stored, total = set(sent), -(-file.stat().st_size // (16 << 20))
    assert 2 <= len(stored) <= total
    sent.clear()
    page.locator(".uploads input[type=file]").set_input_files(file)
    visitor.see("1 file uploaded")
    assert not stored & set(sent), (stored, sent)
    visitor.errors[:] = [error for error in visitor.errors if "ERR_INTERNET_DISCONNECTED" not in error]
    visitor.press(file.name, "link")
    visitor.press("Share")
    visitor.press("Create a link")
    assert fetch(visitor.field("Link").input_value()) == file.read_bytes()
    visitor.finish("Share a link", "Close")
    visitor.finish(file.name, "Close")


def look_at_encrypted(visitor: Visitor) -> None:
    """An encrypted object has a preview, and keeps its mode when it is restored. One with a client's key has none."""
    page, sse, key = visitor.page, "x-amz-server-side-encryption", b"k" * 32
    values = {"algorithm": "AES256", "key": b64encode(key).decode(), "key-md5": b64encode(md5(key).digest()).decode()}
    customer = {f"{sse}-customer-{name}": value for name, value in values.items()}
    put = "([path, headers, body]) => fetch(`api/rest/buckets/${path}`, {method: 'PUT', headers, body})"
    for path, headers, body in (
        ("sealed", {}, ""),
        ("sealed/versioning", {}, '{"versioning": "enabled"}'),
        ("sealed/objects/kms.txt", {sse: "aws:kms"}, "a secret"),
        ("sealed/objects/kms.txt", {}, "plain"),
        ("sealed/objects/own.txt", customer, "a secret"),
    ):
        page.evaluate(put, [path, {"x-console": "1", **headers}, body])
    visitor.go("buckets/sealed/?show=kms.txt")
    page.get_by_role("button", name="Restore the version").click()
    visitor.see("SSE-KMS, with the key default")
    page.frame_locator("iframe.preview").get_by_text("a secret").wait_for()
    with page.expect_download() as download:
        visitor.press("Download")
    assert download.value.path().read_bytes() == b"a secret"
    visitor.finish("kms.txt", "Close")
    visitor.press("Download own.txt")
    visitor.see("the console cannot read it")
    visitor.press("own.txt", "link")
    visitor.see("SSE-C")
    assert page.get_by_role("button", name="Share", exact=True).is_disabled()
    visitor.finish("own.txt", "Close")
