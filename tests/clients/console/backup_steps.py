"""Steps on the pages of backups, and removals that the server refuses. `steered.py` runs them."""

from browser import Visitor
from playwright.sync_api import expect


def refusal_at_field(visitor: Visitor, label: str) -> str:
    """Return the refusal that the open dialog shows at a field."""
    text = visitor.page.locator("dialog[open] [data-failure]").inner_text()
    expect(visitor.field(label)).to_have_attribute("aria-invalid", "true")
    return text


def submit_new_backup(visitor: Visitor, folder: str, keep: str, refused_at: str) -> str:
    """Return the refusal of a new backup to a folder. The dialog stays open."""
    visitor.go("backups")
    visitor.press("New backup")
    visitor.field("Folder").fill(folder)
    visitor.field("Runs to keep").fill(keep)
    visitor.press("Start the backup")
    return refusal_at_field(visitor, refused_at)


def lower_kept_runs(visitor: Visitor) -> str:
    """Return the refusal of a schedule that keeps one run, and cancel."""
    visitor.press("Change the schedule")
    visitor.field("Runs to keep").fill("1")
    visitor.press("Save")
    text = refusal_at_field(visitor, "Runs to keep")
    visitor.finish("Backup schedule", "Cancel")
    return text


def confirm_deletion_of_runs(visitor: Visitor) -> None:
    """The refused new backup starts once the deletion is confirmed."""
    visitor.field("Delete the oldest runs that the destination already has").check()
    visitor.finish("New backup", "Start the backup")


def remove_backup(visitor: Visitor, destination: str) -> None:
    """A removed backup leaves the page."""
    visitor.go("backups")
    card = visitor.page.get_by_role("region", name=destination, exact=True)
    card.get_by_role("button", name="Remove").click()
    visitor.finish("Remove the backup", "Remove")
    card.wait_for(state="detached")


def stop_first_backup(visitor: Visitor, target: str) -> None:
    """A first backup that is stopped keeps its schedule in view, and can be continued."""
    visitor.go("backups")
    visitor.press("New backup")
    visitor.page.get_by_role("radio", name="A bucket in another S3 store").check()
    visitor.field("Target").fill(target)
    visitor.field("Repeat").select_option(label="every week")
    visitor.finish("New backup", "Start the backup")
    card = visitor.page.get_by_role("region", name=f"target:{target}", exact=True)
    card.get_by_role("progressbar", name="Backup").wait_for()
    visitor.press("Stop the backup")
    card.get_by_role("button", name="Continue").wait_for()
    card.get_by_text("every week, keeping the newest 7 runs, once the first run has finished").wait_for()
    visitor.audit()


def continue_first_backup(visitor: Visitor) -> None:
    """The dialog has the schedule of the stopped run."""
    visitor.press("Continue")
    assert (visitor.field("Repeat").input_value(), visitor.field("Runs to keep").input_value()) == ("604800", "7")
    visitor.finish("Continue the backup", "Continue")
    visitor.see("completed")


def restore_under_names(visitor: Visitor, destination: str, *names: str) -> None:
    """Each name but the last one is refused at its field."""
    visitor.go(f"backup?destination={destination}")
    visitor.press("Restore files")
    for name in names[:-1]:
        visitor.field("Destination bucket").fill(name)
        visitor.press("Restore")
        assert f"{name}' is not allowed" in refusal_at_field(visitor, "Destination bucket")
    visitor.field("Destination bucket").fill(names[-1])
    visitor.finish("Restore from the backup", "Restore")
    visitor.see("1 object was restored")
    visitor.finish("Done", "Close")


def try_removal(visitor: Visitor, place: str, button: str) -> str:
    """Return the refusal of the removal of something that a page lists."""
    visitor.go(place)
    visitor.press(button)
    visitor.settle()
    dialog = visitor.page.locator("dialog[open]").last
    dialog.locator("[type=submit]").click()
    text = dialog.locator("[data-failure]").inner_text()
    visitor.press("Cancel")
    return text
