"""Groups, administrators, one's own keys and sign-in by an issuer, in Chromium. test_access.py runs it:

    AWS_ACCESS_KEY_ID=A AWS_SECRET_ACCESS_KEY=S python access.py http://127.0.0.1:9001

The issuer `Example Login` signs in a member of the group `storage`, and the configured role `admins` is missing.
With a name and a password after the URL, the program only signs that administrator in by LDAP, and then by
the issuer, which gives policies.
TRILITH_PICTURES names a folder for screenshots.
"""

import os
import sys
from pathlib import Path

from browser import DESKTOP, PHONE, Visitor, chromium

ROOT = os.environ.get("AWS_ACCESS_KEY_ID", ""), os.environ.get("AWS_SECRET_ACCESS_KEY", "")
BUTTON = "Sign in with Example Login"


def look(visitor: Visitor, name: str) -> None:
    """The page fits a desktop and a phone, and is accessible."""
    visitor.settle()
    for kind, size in (("phone", PHONE), ("desktop", DESKTOP)):
        visitor.page.set_viewport_size(size)
        assert visitor.page.evaluate("document.documentElement.scrollWidth <= innerWidth"), name
        if folder := os.environ.get("TRILITH_PICTURES"):
            visitor.page.screenshot(path=Path(folder, f"{name}-{kind}.png"), animations="disabled")
    visitor.audit()


def choose(visitor: Visitor, field: str, name: str) -> None:
    visitor.field(field).select_option(label=name)
    visitor.press("Attach" if field.startswith("Attach") else "Add")
    visitor.page.get_by_role("button", name=f"Remove {name}").wait_for()


def add_user_in_group(root: Visitor) -> tuple[str, str]:
    """A group of readers, and a user who joins it. Returns the user's key."""
    root.go("groups")
    root.press("New group")
    root.field("Name").fill("auditors")
    root.finish("New group", "Create")
    root.page.get_by_role("dialog", name="auditors").wait_for()
    choose(root, "Attach a policy", "ClusterReadOnly")
    root.go("users")
    root.press("New user")
    root.field("Name").fill("ben")
    root.page.get_by_label("None yet").check()
    root.finish("New user", "Create")
    root.see("shown only once")
    key = root.field("Access key").input_value(), root.field("Secret key").input_value()
    root.finish("The new access key", "I have saved it")
    root.page.get_by_role("dialog", name="ben").wait_for()
    choose(root, "Add to a group", "auditors")
    root.page.get_by_role("dialog").get_by_text("policy ClusterReadOnly of group auditors").wait_for()
    look(root, "user")
    root.go("groups?group=auditors")
    root.press("Disable")
    root.finish("Disable the group", "Disable")
    root.see("All requests of its members are denied")
    look(root, "group")
    root.go("users?show=ben")
    root.page.get_by_role("dialog").get_by_text("policy DisabledGroup of group auditors").wait_for()
    root.go("groups?group=auditors")
    root.press("Enable")
    root.see("Its members have the group's permissions")
    return key


def read_only(ben: Visitor) -> None:
    """A reader sees the pages of administrators, without their buttons."""
    ben.page.get_by_role("heading", name="Overview").wait_for()
    for place, button in (("users", "New user"), ("groups", "New group"), ("policies", "New policy")):
        ben.go(place)
        assert ben.page.get_by_role("alert").count() == ben.page.get_by_role("button", name=button).count() == 0, place


def manage_own_keys(root: Visitor, ben: Visitor) -> None:
    """With the policy for it, a user adds, deactivates and deletes a key."""
    root.go("policies")
    root.press("ManageOwnKeys", "link")
    root.page.get_by_role("dialog").wait_for()
    choose(root, "Attach to a group", "auditors")
    look(root, "policy")
    ben.go("keys")
    ben.press("New key")
    ben.see("shown only once")
    added = ben.field("Access key").input_value()
    ben.finish("The new access key", "I have saved it")
    ben.press("Deactivate")
    ben.see("inactive")
    look(ben, "own-keys")
    ben.press(f"Delete the key {added}")
    ben.finish("Delete the key", "Delete")
    ben.page.get_by_text(added).wait_for(state="detached")

    root.go("groups?group=auditors")
    root.press("Delete the group")
    root.finish("Delete the group", "Delete")
    root.see("No groups yet")
    ben.page.reload()
    ben.see("ask an administrator for the policy")
    assert ben.page.get_by_role("link", name="Users").count() == 0


def sign_in_by_issuer(root: Visitor, ann: Visitor) -> None:
    """Sign-in fails without a role, works with one and returns to the page, and ends with the role."""
    ann.go("users")
    ann.see(BUTTON)
    look(ann, "sign-in")
    ann.press(BUTTON)
    ann.see("any of the configured roles: admins does not exist")
    look(ann, "refused")

    root.go("groups")
    root.press("New role")
    root.field("Name").fill("admins")
    root.field("Required value").fill("storage")
    look(root, "new-role")
    root.finish("New role", "Create")
    root.page.get_by_role("dialog", name="admins").wait_for()
    choose(root, "Attach a policy", "ClusterAdministrator")
    root.see("whose claim groups has the value storage")
    look(root, "role")

    ann.press(BUTTON)
    ann.page.get_by_role("link", name="ben").wait_for()
    assert ann.page.url == f"{ann.url}/console/#/users"
    ann.go("groups")
    look(ann, "groups")
    ann.go("keys")
    ann.press("Show credentials")
    assert ann.field("Access key").input_value().startswith("ASIA")
    look(ann, "temporary")
    ann.press("Sign out")
    ann.page.get_by_role("link", name="Sign out there too").wait_for()
    look(ann, "signed-out")
    ann.page.goto(f"{ann.url}/console/?code=foreign&state=foreign")
    ann.see("was not started in this tab")
    ann.page.evaluate("sessionStorage.setItem('trilith-sign-in', '{}')")
    ann.page.goto(f"{ann.url}/console/?error=access_denied&error_description=<b>no</b>")
    ann.see("The identity provider refused the sign-in: access_denied: <b>no</b>")

    ann.press(BUTTON)
    ann.page.get_by_role("heading", name="Overview").wait_for()
    root.press("Delete the role")
    root.finish("Delete the role", "Delete")
    ann.see("Your session has ended")


def sign_in_by_ldap(url: str, name: str, password: str) -> None:
    """A wrong password, the right one, the issuer, and then the root key."""

    def submit(fields: dict[str, str]) -> None:
        for label, text in fields.items():
            user.field(label).fill(text)
        user.press("Sign in")

    with chromium() as browser:
        user = Visitor(browser, url)
        user.page.goto(f"{url}/")
        submit({"User name": name, "Password": "wrong"})
        user.see("password is wrong")
        look(user, "ldap")
        submit({"Password": password})
        user.page.get_by_role("heading", name="Overview").wait_for()
        user.go("keys")
        user.press("Show credentials")
        assert user.field("Access key").input_value().startswith("ASIA")
        user.press("Sign out")
        user.press(BUTTON)
        user.press("My keys", "link")
        user.press("New key")
        user.press("I have saved it")
        user.see("Deactivate")
        look(user, "external-keys")
        user.press("Sign out")
        user.press("Use an access key")
        submit({"Access key or user name": ROOT[0], "Secret key": ROOT[1]})
        user.press("My keys", "link")
        user.see("You signed in with the root key")
        user.close()


def main(url: str) -> None:
    """All steps, in order."""
    with chromium() as browser:
        root, ben, ann = visitors = [Visitor(browser, url) for _ in range(3)]
        root.sign_in(*ROOT)
        ben.sign_in(*add_user_in_group(root))
        read_only(ben)
        manage_own_keys(root, ben)
        sign_in_by_issuer(root, ann)
        for visitor in visitors:
            visitor.close()


if __name__ == "__main__":
    (sign_in_by_ldap if sys.argv[2:] else main)(*sys.argv[1:])
