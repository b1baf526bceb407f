"""Steps with targets and notifications."""

import socket

from browser import Visitor


def notify_a_target(visitor: Visitor) -> None:
    """A webhook that is down is added, tested and given a rule. Its error is shown, and its event is skipped."""
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        visitor.go("targets")
        visitor.see("No targets")
        visitor.press("New target")
        visitor.field("Name").fill("hook")
        visitor.field("URL").fill(f"http://127.0.0.1:{closed.getsockname()[1]}/<b>")
        visitor.audit()
        visitor.finish("New target", "Add the target")
        assert visitor.field("Signing secret").input_value().startswith("whsec_")
        visitor.finish("The webhook's secret", "I have saved it")
        visitor.press("Test")
        visitor.see("Connection refused")

        visitor.go("settings/default")
        visitor.press("Add a notification")
        visitor.field("Only this folder").fill("<b>")
        visitor.field("Include all keys that begin with this name").check()
        visitor.audit()
        visitor.finish("New notification", "Add the notification")
        visitor.see("Created, Deleted, Expired in <b>*")
        place, options = "api/rest/buckets/default/objects/%3Cb%3E", "{method: 'PUT', headers: {'x-console': '1'}}"
        visitor.page.evaluate(f"() => fetch('{place}', {options})")
        visitor.go("targets")
        visitor.see("1 waiting")
        visitor.page.get_by_role("button", name="Skip the oldest event").wait_for()
        visitor.go("buckets")
        visitor.press("default: notification errors", "link")
        visitor.press("Skip the oldest event")
        visitor.finish("Skip an event", "Skip")
        visitor.page.locator("td[data-name=Missed]", has_text="1").wait_for()
        visitor.audit()
        visitor.press("default", "link")
        visitor.see("Created, Deleted, Expired in <b>*")
