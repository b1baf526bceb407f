"""The cases of form_table.py for what all forms and dialogs share, and for what pages say about the outcome."""

import json

from browser import PHONE, Visitor
from form_table import enter, offline, questions, writes
from playwright.sync_api import expect

ROWS = []


def sign_in_as(visitor, api, name, *policies, **fields):
    """Add a user with built-in policies, and return a visitor who is signed in as that user."""
    key = api("POST", "operator/users", {"name": name, "own_account": False, **fields})
    for policy in policies:
        api.iam("AttachUserPolicy", UserName=name, PolicyArn=f"arn:aws:iam::aws:policy/{policy}")
    other = Visitor(visitor.page.context.browser, visitor.url)
    other.sign_in(key["access_key"], key["secret_key"])
    return other


def see_refusal(visitor, label, text):
    """The field has the focus, and the reason is in view."""
    expect(visitor.see(text)).to_be_in_viewport()
    expect(visitor.field(label)).to_be_focused()
    expect(visitor.field(label)).to_have_attribute("aria-invalid", "true")


def back_closes_a_dialog(visitor, api):
    page, dialog = visitor.page, visitor.page.get_by_role("dialog")
    visitor.go(f"settings/{api.name}")
    visitor.press("Set the quota")
    page.go_back()
    dialog.wait_for(state="detached")
    assert page.url.endswith(f"#/settings/{api.name}")
    expect(page.get_by_role("button", name="Set the quota")).to_be_focused()

    visitor.press("Set the quota")
    visitor.field("Maximum size (GiB)").fill("5")
    page.mouse.click(5, 5)
    with questions(visitor, accept=False) as asked:
        for leave in (page.go_back, *[lambda: page.keyboard.press("Escape")] * 3):
            with page.expect_event("dialog"):
                leave()
            expect(visitor.field("Maximum size (GiB)")).to_be_visible()
    assert len(asked) == 4
    assert visitor.field("Maximum size (GiB)").input_value() == "5"
    with questions(visitor, accept=True):
        page.go_back()
        dialog.wait_for(state="detached")
    assert api("GET", "rest/buckets/NAME/quota")["quotas"] == []
    page.go_back()
    visitor.see("Page not found")


def closing_a_panel_asks_once(visitor, api):
    api("POST", "operator/users", {"name": "asked", "own_account": False})
    visitor.go("users?show=asked")
    visitor.field("Attach a policy").select_option(label="ClusterReadOnly")
    with questions(visitor, accept=True) as asked:
        visitor.finish("asked", "Close")
    assert len(asked) == 1
    assert api.iam("ListAttachedUserPolicies", UserName="asked")["AttachedPolicies"] in ("", [])


def the_keyboard_only_chooses(visitor, api):
    page = visitor.page
    api("POST", "operator/users", {"name": "typed", "own_account": False})
    visitor.go("users?show=typed")
    visitor.field("Attach a policy").focus()
    with writes(visitor) as counts:
        page.keyboard.type("ClusterR", delay=150)
        page.get_by_role("button", name="Attach", exact=True).wait_for()
        page.keyboard.press("Tab")
        page.keyboard.press("Enter")
        page.get_by_role("button", name="Remove ClusterReadOnly").wait_for()
    assert [json.loads(body)["PolicyArn"] for _, _, body in counts] == ["arn:aws:iam::aws:policy/ClusterReadOnly"]
    visitor.go(f"settings/{api.name}")
    page.get_by_role("radio", name="Private").focus()
    with writes(visitor) as counts:
        for key in ("ArrowUp", "ArrowUp"):  # passes Public
            page.keyboard.press(key)
        page.get_by_role("button", name="Save").wait_for()
        page.keyboard.press("Enter")
        visitor.see("The access level is saved.")
    assert [body for _, _, body in counts] == ['{"access":"authenticated-read"}']


def a_new_key_is_made_once(visitor, api):
    owner = sign_in_as(visitor, api, "owner", "ManageOwnKeys")
    owner.go("keys")
    with offline(owner):
        owner.press("New key")
        owner.see("The server cannot be reached")
    owner.press("Try again")
    owner.finish("The new access key", "I have saved it")
    owner.page.get_by_role("button", name="Delete the key").click()
    owner.finish("Delete the key", "Delete")
    owner.page.get_by_role("button", name="New key").dblclick()
    owner.see("shown only once")
    made = owner.field("Access key").input_value()
    owner.page.mouse.click(5, 5)
    with questions(owner, accept=False), owner.page.expect_event("dialog"):
        owner.page.keyboard.press("Escape")
    expect(owner.field("Secret key")).to_be_visible()
    keys = [key["AccessKeyId"] for key in api.iam("ListAccessKeys", UserName="owner")["AccessKeyMetadata"]]
    assert len(keys) == 2
    assert made in keys
    owner.close()


def a_refusal_is_at_its_field(visitor, api):
    visitor.page.set_viewport_size(PHONE)
    visitor.go(f"settings/{api.name}")
    visitor.press("Turn on object lock")
    enter(visitor, {"Keep each new version for": "365", "Unit": "years"})
    visitor.press("Turn on permanently")
    see_refusal(visitor, "Keep each new version for", "100 years")
    visitor.finish("Object lock", "Cancel")
    assert api("GET", "rest/buckets/NAME/versioning") == {"versioning": "off"}

    visitor.press("Set the quota")
    enter(visitor, {"Maximum size (GiB)": "0"})
    visitor.press("Save")
    see_refusal(visitor, "Maximum size (GiB)", "A limit must be more than 0.")
    visitor.finish("Quota", "Cancel")

    visitor.press("Add a site")
    for site in ("site.example", "https://site.example/page"):
        enter(visitor, {"Sites": site})
        visitor.press("Save")
        see_refusal(visitor, "Sites", f"{site} must have a scheme and no path")
    visitor.check_width()
    visitor.audit()
    visitor.finish("CORS rule", "Cancel")
    assert api("GET", "s3/NAME?cors") is None


def other_rules_are_kept(visitor, api):
    """Typing into the middle of a field gives the typed text, and a rule that was added meanwhile stays."""
    first = {"AllowedOrigin": ["https://a.example", "https://b.example"], "AllowedMethod": ["GET"]}
    second = {"AllowedOrigin": ["https://other.example"], "AllowedMethod": ["PUT"]}
    api("PUT", "s3/NAME?cors", {"CORSRule": [first]})
    visitor.go(f"settings/{api.name}")
    visitor.press("Change the rule for https://a.example, https://b.example")
    expect(visitor.field("Sites")).to_be_focused()
    for key in ("Home", *["ArrowRight"] * len("https://a.example")):
        visitor.page.keyboard.press(key)
    visitor.page.keyboard.type(",https://c.example")
    api("PUT", "s3/NAME?cors", {"CORSRule": [second, first]})
    visitor.finish("CORS rule", "Save")
    sites = ["https://a.example", "https://c.example", "https://b.example"]
    assert api("GET", "s3/NAME?cors") == {"CORSRule": [second, first | {"AllowedOrigin": sites}]}


def a_conflict_can_be_overwritten(visitor, api):
    visitor.go(f"settings/{api.name}")
    visitor.press("Set the quota")
    enter(visitor, {"Maximum number of objects": "7"})
    api("PUT", "rest/buckets/NAME/quota", {"bytes_max": None, "objects_max": 3})
    visitor.press("Save")
    visitor.finish("Quota", "Overwrite them")
    assert api("GET", "rest/buckets/NAME/quota")["quotas"][0]["objects_max"] == 7


def a_private_website_warns(visitor, api):
    visitor.go(f"settings/{api.name}")
    visitor.press("Serve as a website")
    visitor.finish("Website", "Save")
    warning = visitor.see("visitors of the website get the error 403")
    link = visitor.page.get_by_role("link", name=f"{api.name}.sites.example")
    host = link.get_attribute("href").removeprefix("http://")
    api("PUT", "rest/buckets/NAME/objects/index.html", "hello")

    def visit():
        return visitor.page.request.get(f"http://127.0.0.1:{host.rpartition(':')[2]}/", headers={"host": host})

    assert visit().status == 403
    visitor.press("Change the pages")
    enter(visitor, {"Let everybody read the objects of this bucket, but not list them": True})
    visitor.finish("Website", "Save")
    warning.wait_for(state="detached")
    assert visit().text() == "hello"


def pages_show_real_permissions(visitor, api):
    api.iam("CreateUser", UserName="keyless")
    api.iam("AttachUserPolicy", UserName="keyless", PolicyArn="arn:aws:iam::aws:policy/ClusterAdministrator")
    visitor.go("users?show=keyless")
    visitor.page.get_by_role("dialog").get_by_text("policy ClusterAdministrator", exact=True).wait_for()

    statement = {"Effect": "Allow", "Action": "s3:GetObject", "Resource": f"arn:aws:s3:::{api.name}/*"}
    api.iam("CreateGroup", GroupName="readers")
    document = json.dumps({"Version": "2012-10-17", "Statement": [statement]})
    api.iam("PutGroupPolicy", GroupName="readers", PolicyName="rights", PolicyDocument=document)
    visitor.go("groups?group=readers")
    visitor.see(f"Members may read objects – everything in {api.name}")

    api("POST", "operator/users", {"name": "narrow", "buckets": [api.name], "rights": ["read"]})
    visitor.go("users?show=narrow")
    visitor.press("New key")
    enter(visitor, {"Selected actions in selected buckets": True, "Bucket or folder": "default"})
    visitor.finish("New access key", "Create")
    visitor.see("narrow lacks (at least in part)")
    visitor.finish("The new access key", "I have saved it")

    api("POST", "operator/kms", {"name": "secret"})
    encrypted = {"x-amz-server-side-encryption": "aws:kms", "x-amz-server-side-encryption-aws-kms-key-id": "secret"}
    api("PUT", "rest/buckets/NAME/objects/pay", "content", encrypted)
    visitor.go("policies")
    enter(visitor, {"User": "narrow", "Resource": f"{api.name}/pay"})
    visitor.press("Simulate")
    visitor.see("Denied: the request needs kms:Decrypt on the key 'secret'")


def a_reader_has_no_buttons(visitor, api):
    api("POST", "operator/targets", {"name": "watched", "url": "http://127.0.0.1:1/"})
    api("POST", "operator/kms", {"name": "watched"})
    reader = sign_in_as(visitor, api, "reader", "ClusterReadOnly")
    for place in ("targets", "encryption", "edges"):
        reader.go(place)
        assert set(reader.page.locator("main button").all_inner_texts()) <= {"Copy"}, place
    actions = ["s3:Get*", "s3:List*", "s3:PutBucketTagging"]
    document = {"Version": "2012-10-17", "Statement": [{"Effect": "Allow", "Action": actions, "Resource": "*"}]}
    api.iam("PutUserPolicy", UserName="reader", PolicyName="tags", PolicyDocument=json.dumps(document))
    reader.go(f"settings/{api.name}")
    expect(reader.page.locator(".group button")).to_have_text(["Edit the tags"])
    assert reader.page.locator(".group input:enabled").count() == 0
    reader.close()


def targets_admit_a_lost_server(visitor, api):
    api("POST", "operator/targets", {"name": "lost", "url": "http://127.0.0.1:1/"})
    api("POST", "operator/notifications/NAME", {"id": "all", "target": "lost", "events": ["s3:ObjectCreated:*"]})
    visitor.go("targets")
    visitor.see("up to date")
    with offline(visitor):
        notice = visitor.see("This may be out of date. The server cannot be reached.")
        assert visitor.page.get_by_text("up to date").count() == 0
    notice.wait_for(state="detached")


CASES = [
    back_closes_a_dialog,
    closing_a_panel_asks_once,
    the_keyboard_only_chooses,
    a_new_key_is_made_once,
    a_refusal_is_at_its_field,
    other_rules_are_kept,
    a_conflict_can_be_overwritten,
    a_private_website_warns,
    pages_show_real_permissions,
    a_reader_has_no_buttons,
    targets_admit_a_lost_server,
]
