"""Daily work with files in Chromium: `python daily.py SCENARIO`, where test_daily.py names a function of this file.

Each scenario has its own buckets, and checks its outcome without the console.
"""

import json
import sys
import zipfile
from contextlib import contextmanager

from browser import Visitor, chromium, fetch
from playwright.sync_api import expect
from store import OBJECT_URL, OPERATOR_URL, ROOT, Bucket, add_user, call, send, signed_in

EDITOR = ["read", "write", "delete", "list"]
MIB = 1 << 20


@contextmanager
def clicks(visitor, expected):
    """The block needs exactly so many clicks."""
    visitor.page.evaluate("window.clicks = 0; document.onpointerdown = () => { window.clicks += 1; }; null")
    yield
    assert visitor.page.evaluate("window.clicks") == expected, visitor.page.evaluate("window.clicks")


def see_names(visitor, *expected):
    expect(visitor.page.locator("tr[data-row] a.main > span")).to_have_text(list(expected), timeout=90_000)


def upload(visitor, name, content, kind="text/plain"):
    file = {"name": name, "mimeType": kind, "buffer": content}
    visitor.page.locator("main input[type=file][multiple]").set_input_files(file)


def hold_requests(visitor, pattern):
    """Keep the matching requests waiting. Returns a function that waits for the first one."""
    held = []
    visitor.page.route(pattern, lambda route: held.append(route))  # noqa: PLW0108 - Playwright rejects a built-in method

    def wait():
        while not held:
            visitor.page.wait_for_timeout(20)

    return wait


def forget_network_errors(visitor):
    visitor.errors[:] = [error for error in visitor.errors if "net::ERR_" not in error]


def suspended_versioning(browser):
    """The dialogs say what is destroyed, also to a user of one folder, and also after a change of the setting."""
    bucket = Bucket("suspended", "enabled")
    bucket.put("in/doc", text="older")
    ann = signed_in(browser, add_user("suspended", buckets=["suspended/in/"], rights=EDITOR))
    ann.go("buckets/suspended/in/?show=in/doc")
    ann.press("Delete")
    ann.see("Previous versions are kept")
    bucket.set_versioning("suspended")
    bucket.put("in/doc", text="latest")
    ann.press("Delete")
    ann.see("The bucket's settings have changed")
    ann.see("is deleted permanently")
    assert ann.page.get_by_text("Previous versions are kept").count() == 0
    ann.finish("Delete", "Cancel")
    ann.page.get_by_role("button", name="Restore the version").click()
    ann.see("restoring permanently deletes the current version")
    assert bucket.contents_of_versions("in/doc") == ["latest", "older"]
    ann.finish("Restore a version", "Restore and delete")
    assert bucket.contents_of_versions("in/doc") == ["older", "older"]
    ann.close()


def all_but_some(browser):
    """What is taken out of a selection of 3,000 is neither in the zip file nor deleted, and stays shared."""
    bucket = Bucket("selected")
    bucket.put("in/0-gone/a", "in/0-kept/a", "other", *(f"in/1-{number:04}" for number in range(3000)))
    links = [call("POST", f"{bucket.url}/links", {"key": key, "expires_s": 0}) for key in ("in/0-gone/", "in/0-kept/")]
    root = signed_in(browser)
    root.go("buckets/selected/in/")
    root.field("Select all").check()
    root.press("Select everything in this folder")
    for name in ("1-0001", "0-kept/"):
        root.field(f"Select {name}").uncheck()
    root.see("Everything here is selected, except 2")
    root.press("Download")
    with root.page.expect_download() as download:
        root.finish("Download as a zip file", "Download")
    packed = set(zipfile.ZipFile(download.value.path()).namelist())
    assert packed == {key.removeprefix("in/") for key in bucket.keys("in/")} - {"1-0001", "0-kept/a"}
    root.press("Delete")
    root.see("to selected/in/0-gone/ ends")
    assert root.page.get_by_text("in/0-kept/ ends").count() == 0
    root.finish("Delete", "Delete")
    root.see("3,000 objects deleted.")
    assert bucket.keys() == ["in/0-kept/a", "in/1-0001", "other"]
    assert [send("GET", OBJECT_URL + link["path"], key=None)[0] for link in links] == [403, 200]
    root.close()


def all_results_but_one(browser):
    """A search finds a folder and files in it. A file whose box is empty is not deleted with that folder."""
    bucket = Bucket("results")
    bucket.put("logs/log-1", "logs/log-2", "logs/other", "log-0")
    root = signed_in(browser)
    root.go("buckets/results/?find=log")
    root.field("Select logs/").check()
    expect(root.field("Select logs/log-2")).to_be_checked()
    root.field("Select all").check()
    root.field("Select logs/log-2").uncheck()
    expect(root.field("Select logs/")).not_to_be_checked()
    root.press("Delete")
    root.finish("Delete", "Delete")
    assert bucket.keys() == ["logs/log-2", "logs/other"]
    root.close()


def delete_after_a_failure(browser):
    """ "Try again" deletes the folder, also its keys that XML cannot hold."""
    bucket = Bucket("retried")
    bucket.put("old/a", "old/bell\x07", "old/line\r\nbreak", "old/..", "old/ \uffff", "stays")
    root = signed_in(browser)
    root.go("buckets/retried/")
    root.field("Select old/").check()
    root.press("Delete")
    root.see("This cannot be undone")
    root.set_offline(True)
    root.press("Delete")
    root.see("The server cannot be reached")
    root.set_offline(False)
    root.see("everything in old/")
    root.finish("Delete", "Try again")
    root.see("5 objects deleted.")
    assert bucket.keys() == ["stays"]
    forget_network_errors(root)
    root.close()


def downloads(browser):
    """A download asks nothing during an upload, and its failure is a message in the console."""
    bucket, root, questions = Bucket("downloads"), signed_in(browser, phone=True), []
    bucket.put("a", "b")
    root.page.on("dialog", lambda dialog: (questions.append(dialog.type), dialog.dismiss()))
    root.go("buckets/downloads/")
    wait = hold_requests(root, "**/objects/slow")
    upload(root, "slow", b"x")
    wait()
    root.field("Select a").check()
    with root.page.expect_download() as download:
        root.press("Download")
    assert download.value.path().read_text() == "a"
    panel, buttons = (root.page.locator(one).bounding_box() for one in (".uploads", ".content"))
    assert buttons["y"] + buttons["height"] <= panel["y"] + 1, "the uploads cover the page"
    root.field("Select b").check()
    root.press("Download")
    root.see("2 objects")
    bucket.delete("a")
    root.finish("Download as a zip file", "Download")
    root.see("The download failed. The selected object 'a' does not exist.")
    assert questions == []
    root.close()


def share_without_the_object_port(browser):
    """A link through the console is a stored link: it outlasts the session, as the dialog says, and can be revoked."""
    Bucket("relayed").put("in/sub/a.txt")
    root, guest = Visitor(browser, OPERATOR_URL), browser.new_page()
    root.page.route(f"{OBJECT_URL}/**", lambda route: route.abort())
    root.sign_in(*ROOT)
    links = []
    for place, button in (("in/sub/?show=in/sub/a.txt", "Share"), ("in/", "Share this folder")):
        root.go(f"buckets/relayed/{place}")
        root.press(button)
        root.see("until the link expires, you revoke it, or your access key is no longer valid")
        root.press("Create a link")
        links.append(root.field("Link").input_value())
        root.press("Close")
    root.press("Sign out")
    root.see("You are signed out")
    assert links[0].startswith(OPERATOR_URL)
    assert fetch(links[0]) == b"in/sub/a.txt"
    guest.goto(links[1])
    guest.get_by_role("link", name="sub/").click()
    with guest.expect_download() as download:
        guest.get_by_role("link", name="a.txt").click()
    assert download.value.path().read_text() == "in/sub/a.txt"
    root.sign_in(*ROOT)
    root.go("buckets/relayed/in/")
    root.press("Share this folder")
    for left in (1, 0):
        root.press("Revoke")
        root.finish("Revoke the link", "Revoke")
        expect(root.page.get_by_role("button", name="Revoke")).to_have_count(left, timeout=90_000)
    assert [send("GET", link, key=None)[0] for link in links] == [403, 403]
    forget_network_errors(root)
    root.close()


def find_a_file(browser):
    """From the bucket's page, two clicks lead to a file in any folder."""
    bucket = Bucket("found")
    bucket.put("z/y/Report [final].txt", "z/IMG_2871.jpg", "z/Cafe\u0301.txt", "z/reports/1")
    bucket.put(*(f"many/{number}" for number in range(10_000, 16_000)))  # more than one request examines
    root = signed_in(browser)
    root.go("buckets/found/")
    box = root.field("Find in all subfolders")
    for text, expected in (
        ("2871.", ["IMG_2871.jpg"]),
        ("CAF\u00c9", ["Cafe\u0301.txt"]),
        ("*report*", ["reports/", "Report [final].txt"]),
    ):
        box.fill(text)
        see_names(root, *expected)
    root.page.reload()
    see_names(root, "reports/", "Report [final].txt")
    root.press("found", "link")
    see_names(root, "many/", "z/")
    with clicks(root, 2):
        box.click()
        root.page.keyboard.type("report [final].txt")
        root.page.get_by_role("link", name="Report [final].txt").click()
        root.page.frame_locator("iframe.preview").get_by_text(bucket.read("z/y/Report [final].txt")).wait_for()
    root.close()


def restore_a_folder(browser):
    """Three clicks restore a folder, for the root key and for a user who may not delete versions."""
    bucket = Bucket("restored", "enabled")
    key = add_user("restorer", buckets=["restored/in/"], rights=EDITOR)
    folder, singles = ["in/trip/a", "in/trip/day/b\x07", "in/trip/new"], ["in/x", "in/y", "in/z"]
    for visitor in (signed_in(browser), signed_in(browser, key, phone=True)):
        bucket.put(*folder, *singles, "in/intact/a")
        bucket.delete(*folder, *singles, "in/trip/a", "in/never-stored/a")
        bucket.put("in/trip/new", text="uploaded since")
        visitor.go("buckets/restored/in/")
        with clicks(visitor, 3):
            visitor.press("Deleted")
            see_names(visitor, "trip/", "x", "y", "z")
            visitor.press("Restore trip/")
            visitor.see("2 objects in there were deleted")
            visitor.finish("Restore", "Restore")
        visitor.see("2 objects restored.")
        assert [bucket.read(one) for one in folder] == [*folder[:2], "uploaded since"]
        visitor.page.reload()
        see_names(visitor, "x", "y", "z")
        for name in "xz":
            visitor.field(f"Select {name}").check()
        visitor.press("Restore")
        visitor.finish("Restore", "Restore")
        see_names(visitor, "y")
        assert [bucket.read(one) for one in singles] == ["in/x", 404, "in/z"]
        visitor.close()


def accents(browser):
    """A text in UTF-8 gets its character set, and a text in another encoding does not."""
    bucket, root, guest, text = Bucket("accents"), signed_in(browser), browser.new_page(), "Café à Zürich"
    root.go("buckets/accents/")
    root.see("Nothing here yet")
    for count, encoding in enumerate(("utf-8", "latin-1"), 1):
        upload(root, f"{encoding}.txt", text.encode(encoding))
        root.see("1 file uploaded" if count == 1 else "2 files uploaded")
        link = call("POST", f"{bucket.url}/links", {"key": f"{encoding}.txt", "expires_s": 0})
        guest.goto(OBJECT_URL + link["path"])
        assert guest.inner_text("body") == text, encoding
    root.close()


def give_one_folder(browser):
    """From the folder's page, three clicks and a name give it to a colleague, who can do all daily work in it."""
    bucket = Bucket("office", "enabled")
    bucket.put("team/plan.txt", "board/minutes.txt", "private/salaries.txt")
    root = signed_in(browser)

    def give(folder):
        root.go(f"buckets/office/{folder}")
        with clicks(root, 3):
            root.press("Share this folder")
            root.press("Give a person access")
            root.page.keyboard.type("carol")
            root.finish(f"Give access to office/{folder}", "Give access")

    give("team/")
    root.see("shown only once")
    address, *key = (root.field(name).input_value() for name in ("Address", "Access key", "Secret key"))
    root.finish("The new access key", "I have saved it")
    root.press("Close")
    carol = signed_in(browser, key, phone=True)
    see_names(carol, "office/team/")
    assert carol.page.get_by_role("button", name="New bucket").count() == 0
    carol.page.goto(address)
    see_names(carol, "plan.txt")
    upload(carol, "mine.txt", b"by carol")
    carol.field("Find in all subfolders").fill("MINE")
    see_names(carol, "mine.txt")
    carol.field("Select mine.txt").check()
    carol.press("Rename")
    carol.field("New name").fill("ours.txt")
    carol.finish("Rename", "Rename")
    carol.press("office", "link")
    carol.press("office/team/", "link")
    carol.press("ours.txt", "link")
    carol.press("Share")
    carol.press("Create a link")
    assert fetch(carol.field("Link").input_value()) == b"by carol"
    carol.press("Close")
    carol.press("Delete")
    carol.see("Previous versions are kept")
    carol.finish("Delete", "Delete")
    assert (bucket.keys("team/"), bucket.contents_of_versions("team/ours.txt")) == (["team/plan.txt"], ["by carol"])

    give("board/")
    root.see("carol can now use office/board/")
    files = ("board/minutes.txt", "private/salaries.txt", "team/plan.txt")
    assert [send("GET", bucket.object_url(one), key=key)[0] for one in files] == [200, 403, 200]
    for visitor in (root, carol):
        visitor.close()


def folders_of_a_group(browser):
    """A member gets a link to each folder of the group's policy, and only the buttons that work there."""
    Bucket("docs").put("team/a", "home/dave/b", "home/eve/c")
    key, root, arn = add_user("dave"), signed_in(browser), "arn:aws:s3:::docs"
    folders = ["team/*", "home/${aws:username}/*"]
    statements = [
        {"Action": "s3:ListBucket", "Resource": arn, "Condition": {"StringLike": {"s3:prefix": folders}}},
        {"Action": "s3:GetObject", "Resource": [f"{arn}/{folder}" for folder in folders]},
        {"Action": "s3:PutObject", "Resource": f"{arn}/{folders[1]}"},
    ]
    policy = json.dumps({"Version": "2012-10-17", "Statement": [{"Effect": "Allow"} | one for one in statements]})
    for step in (
        {"Action": "CreateGroup", "GroupName": "team"},
        {"Action": "PutGroupPolicy", "GroupName": "team", "PolicyName": "files", "PolicyDocument": policy},
        {"Action": "AddUserToGroup", "GroupName": "team", "UserName": "dave"},
        {"Action": "AttachUserPolicy", "UserName": "dave", "PolicyArn": "arn:aws:iam::aws:policy/ManageOwnKeys"},
    ):
        root.call("POST", "iam", json.dumps(step))
    dave = signed_in(browser, key)
    for folder, name, may_upload in (("home/dave/", "b", True), ("team/", "a", False)):
        dave.press("Buckets", "link")
        see_names(dave, "docs/home/dave/", "docs/team/")
        dave.press(f"docs/{folder}", "link")
        see_names(dave, name)
        dave.page.get_by_role("button", name="Share this folder").wait_for()
        assert dave.page.get_by_role("button", name="Upload", exact=True).count() == may_upload
    for visitor in (root, dave):
        visitor.close()


def way_to_a_home_folder(browser):
    """AWS's policy for home folders lets a user browse from the top of the bucket, and search only at home."""
    Bucket("homes").put("home/fay/plan", "home/gil/plan-of-gil")
    key, root = add_user("fay"), signed_in(browser)
    conditions = (
        {"StringEquals": {"s3:prefix": ["", "home/"], "s3:delimiter": "/"}},
        {"StringLike": {"s3:prefix": "home/fay/*"}},
    )
    listing = {"Effect": "Allow", "Action": "s3:ListBucket", "Resource": "arn:aws:s3:::homes"}
    policy = json.dumps({"Version": "2012-10-17", "Statement": [listing | {"Condition": one} for one in conditions]})
    step = {"Action": "PutUserPolicy", "UserName": "fay", "PolicyName": "home", "PolicyDocument": policy}
    root.call("POST", "iam", json.dumps(step))
    fay = signed_in(browser, key)
    for link, names in (("homes", ["home/"]), ("home/", ["fay/", "gil/"]), ("fay/", ["plan"])):
        fay.press(link, "link")
        see_names(fay, *names)
    fay.field("Find in all subfolders").wait_for()
    fay.go("buckets/homes/?find=plan")
    fay.see("You do not have permission")
    for visitor in (root, fay):
        visitor.close()


def sign_out(browser):
    """The next person finds nothing of the previous one in any tab, after a sign-out and after an expiry."""
    bucket = Bucket("personal")
    bucket.put("secret-folder/a")
    first, second = (add_user(name, buckets=["personal"], rights=EDITOR) for name in ("first", "second"))
    visitor = signed_in(browser)
    page, tab = visitor.page, visitor.page.context.new_page()
    page.on("dialog", lambda dialog: dialog.accept())
    wait = hold_requests(visitor, "**/parts/2?*")

    def work():
        visitor.go("buckets/personal/secret-folder/")
        visitor.see("1 entr")
        upload(visitor, "secret-film.bin", bytes(17 * MIB), "video/mp4")
        visitor.see("secret-film.bin")
        page.wait_for_function("() => localStorage.getItem('trilith-uploads')?.includes('secret')")

    def sign_in_and_look(key):
        visitor.field("Access key or user name").fill(key[0])
        visitor.field("Secret key").fill(key[1])
        visitor.press("Sign in")
        for one in (page, tab):
            for _ in range(2):
                one.get_by_role("heading", name="Buckets").wait_for()
                everything = "() => JSON.stringify([localStorage, sessionStorage, location, document.title])"
                assert "secret" not in one.content() + one.evaluate(everything)
                one.reload()

    work()
    wait()
    tab.goto(page.url)
    tab.get_by_text("secret-folder").wait_for()
    visitor.press("Sign out")
    tab.get_by_text("You are signed out").wait_for()
    assert call("GET", f"{bucket.url}/uploads")["uploads"] == []
    sign_in_and_look(first)

    work()
    call("DELETE", f"{OPERATOR_URL}/keys/{first[0]}")
    visitor.field("Find in all subfolders").fill("a")
    visitor.see("Your session has ended")
    sign_in_and_look(second)
    visitor.close()


def upload_and_share_temporarily(visitor, bucket, folder):
    """A person with temporary credentials uploads in parts, and gets a link that does what its dialog says."""
    content = bytes(range(256)) * (17 * MIB // 256)
    visitor.press(f"{bucket.name}/{folder}" if folder else bucket.name, "link")
    visitor.see("Nothing here yet")
    upload(visitor, "large.bin", content, "application/octet-stream")
    visitor.press("large.bin", "link")
    assert send("GET", bucket.object_url(f"{folder}large.bin")) == (200, content)
    with visitor.page.expect_download() as download:
        visitor.press("Download")
    assert download.value.path().read_bytes() == content
    visitor.press("Share")
    visitor.see("signing out does not end it")
    visitor.field("7 days").check()
    visitor.press("Create a link")
    link, ends_s = visitor.field("Link").input_value(), visitor.call("GET", "session")["expires_s"]
    shown = "(s) => new Date(1000 * s).toLocaleString(undefined, { dateStyle: 'medium', timeStyle: 'medium' })"
    visitor.see(f"The link works until {visitor.page.evaluate(shown, ends_s)}")
    visitor.press("Close")
    visitor.finish("large.bin", "Close")
    visitor.press("Sign out")
    visitor.see("You are signed out")
    assert fetch(link) == content
    visitor.close()


def external_sign_ins(browser, password):
    """The LDAP user `ann` may use all buckets. The issuer signs in `olga`, who gets the policy `Home`."""
    bucket, root = Bucket("homes"), Visitor(browser, OPERATOR_URL)
    root.page.goto(OPERATOR_URL)
    root.press("Use an access key")
    root.field("Access key or user name").fill(ROOT[0])
    root.field("Secret key").fill(ROOT[1])
    root.press("Sign in")
    root.see("Overview")
    folders, arn = ["${jwt:preferred_username}/*"], "arn:aws:s3:::homes"
    statements = [
        {"Action": "s3:ListBucket", "Resource": arn, "Condition": {"StringLike": {"s3:prefix": folders}}},
        {"Action": "s3:*", "Resource": [f"{arn}/{folder}" for folder in folders]},
    ]
    policy = json.dumps({"Version": "2012-10-17", "Statement": [{"Effect": "Allow"} | one for one in statements]})
    root.call("POST", "iam", json.dumps({"Action": "CreatePolicy", "PolicyName": "Home", "PolicyDocument": policy}))
    root.close()

    ann, olga = (Visitor(browser, OPERATOR_URL) for _ in range(2))
    ann.page.goto(OPERATOR_URL)
    ann.field("User name").fill("ann")
    ann.field("Password").fill(password)
    ann.press("Sign in")
    upload_and_share_temporarily(ann, Bucket("shared"), "")
    olga.page.goto(OPERATOR_URL)
    olga.press("Sign in with Example Login")
    upload_and_share_temporarily(olga, bucket, "olga/")


if __name__ == "__main__":
    with chromium() as started:
        globals()[sys.argv[1]](started, *sys.argv[2:])
