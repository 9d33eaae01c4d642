"""Checks that every link, image and anchor in a folder of HTML pages leads to something in this folder. Links to other sites are not followed.

usage: check_links.py FOLDER
"""

import sys
from html.parser import HTMLParser
from pathlib import Path
from urllib.parse import unquote, urlsplit


class Page(HTMLParser):
    """The anchors and links of one HTML file."""

    def __init__(self, file: Path) -> None:
        super().__init__()
        self.anchors: set[str] = set()
        self.links: set[str] = set()
        self.feed(file.read_text(encoding="utf-8"))

    def handle_starttag(self, tag: str, attrs: list[tuple[str, str | None]]) -> None:
        for name, value in attrs:
            if value and name == "id":
                self.anchors.add(value)
            # The base of the page for status 404 is the root of a server, and no link.
            if value and name in ("href", "src") and tag != "base":
                self.links.add(value)


def fault_of(link: str, file: Path, folder: Path, pages: dict[Path, Page]) -> str | None:
    """Returns the reason why a link in `file` is dead, or `None`."""
    url = urlsplit(link)
    if url.scheme or url.netloc:
        return None
    target = (file.parent / unquote(url.path)).resolve() if url.path else file
    if not target.is_relative_to(folder) or not target.is_file():
        return "the book has no such file; if it is a page, add it to docs/SUMMARY.md"
    if url.fragment and (target not in pages or unquote(url.fragment) not in pages[target].anchors):
        return "the page has no such anchor"
    return None


def main() -> None:
    if len(sys.argv) != 2:
        sys.exit(__doc__)
    folder = Path(sys.argv[1]).resolve()
    pages = {file: Page(file) for file in sorted(folder.rglob("*.html"))}
    if not pages:
        sys.exit(f"error: {folder} has no pages")

    faults = []
    for file, page in pages.items():
        for link in sorted(page.links):
            if fault := fault_of(link, file, folder, pages):
                faults.append(f"error: {file.relative_to(folder)}: {link}: {fault}")
    if faults:
        sys.exit("\n".join(faults))
    print(f"{sum(len(page.links) for page in pages.values())} links in {len(pages)} pages, none is dead")


if __name__ == "__main__":
    main()
