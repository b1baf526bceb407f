"""Steps with edges, and with the caching of a bucket."""

from browser import Visitor


def add_an_edge(visitor: Visitor) -> None:
    """An edge is added and removed, and a bucket lets edges keep its responses."""
    visitor.go("edges")
    visitor.see("No edges")
    visitor.press("New edge")
    visitor.field("Name").fill("lisbon")
    visitor.audit()
    visitor.finish("New edge", "Add the edge")
    assert visitor.field("Token").input_value().startswith("trilith-edge-")
    visitor.finish("The token of lisbon", "I have saved it")
    visitor.see("not started")
    visitor.audit()
    visitor.press("Remove lisbon")
    visitor.finish("Remove the edge", "Remove")
    visitor.see("No edges")

    visitor.go("settings/default")
    visitor.press("Change the caching")
    visitor.field("Default Cache-Control for public objects").fill("max-age=60")
    visitor.page.locator("[name=edge_responses]").check()
    visitor.finish("Caching", "Save")
    visitor.press("Purge the edges")
    visitor.see("Edges are purging their cached responses")
