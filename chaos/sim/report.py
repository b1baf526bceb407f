"""Updates the generated sections of a documentation page, by replacing the text between two marker comments."""

from pathlib import Path


def replace_section(file: Path, name: str, text: str) -> None:
    """Replace the generated section `name` of a page with `text`. Raises ValueError if the page has no such section."""
    begin, end = f"<!-- {name}: produced, do not edit -->\n", f"\n<!-- end of {name} -->"
    page = file.read_text()
    before, found, rest = page.partition(begin)
    _, closed, after = rest.partition(end)
    if not found or not closed:
        raise ValueError(f"{file} has no part {name!r}: add the marker lines {begin.strip()} and {end.strip()}")
    file.write_text(before + begin + text + end + after)
