"""Preprocessor of mdBook that brings the files outside docs/ into the book.

Links in the pages are relative paths of the repository, so they work on its host. A book has only the folder docs/. This program gives
every other target a page in the book, and corrects the links:

    README.md           index.html
    docs/start/tour.md  start/tour.html
    tests/README.md     repository/tests/README.html    a page that docs/SUMMARY.md lists
    src/client/seal.rs  source/src/client/seal.rs.html  any other file that a page links to, as a listing

If COMMANDS_PAGE names a file, its text replaces the index of commands. run/manual.sh writes the help of all commands there.
"""

import json
import os
import posixpath
import re
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

Json = dict[str, Any]

REPOSITORY = Path(__file__).resolve().parents[2]
# First page of a folder in the book. It is no file of the repository.
INDEX = "index" + ".md"
# Files in docs/ that a browser shows as they are. mdBook copies them.
SHOWN_AS_IS = (".html", ".png", ".svg")
LANGUAGES = {".rs": "rust", ".py": "python", ".mjs": "javascript", ".sh": "sh", ".toml": "toml", ".yml": "yaml", ".yaml": "yaml"}
# Code comes first in the pattern, so that brackets in it are not taken for a link. Group 1 is the relative path of a link.
CODE_OR_LINK = re.compile(r"(?ms)^ *```.*?^ *```|`[^`\n]*`|(?<=\]\()([^():#\s]+)(?=[#)])")


def is_listing(file: str) -> bool:
    """Returns true if the book shows this file of the repository as a listing."""
    is_copied = file.startswith("docs/") and file.endswith(SHOWN_AS_IS)
    return not file.endswith(".md") and not is_copied


def path_in_book(file: str) -> str:
    if file == "README.md":
        return INDEX
    # Web servers hide a folder such as .github.
    visible = file.removeprefix(".")
    if is_listing(file):
        return f"source/{visible}.md"
    if file.startswith("docs/"):
        return file.removeprefix("docs/")
    return f"repository/{visible}"


def chapters(items: list[Json | str]) -> Iterator[Json]:
    """Yields the chapters among the items, with those below them. Other items are titles of parts, and separators."""
    for item in items:
        if isinstance(item, dict) and "Chapter" in item:
            yield item["Chapter"]
            yield from chapters(item["Chapter"]["sub_items"])


def move_into_book(chapter: Json) -> set[str]:
    """Corrects the path and the links of a chapter. Returns the files of the repository that it links to."""
    file = posixpath.normpath(f"docs/{chapter['path']}")
    path = path_in_book(file)
    targets = set()

    def correct(match: re.Match[str]) -> str:
        if match[1] is None:
            return match[0]
        target = posixpath.normpath(posixpath.join(posixpath.dirname(file), match[1]))
        targets.add(target)
        return posixpath.relpath(path_in_book(target), posixpath.dirname(path) or ".")

    chapter["path"] = path
    chapter["content"] = CODE_OR_LINK.sub(correct, chapter["content"])
    return targets


def new_chapter(name: str, path: str, content: str, sub_items: list[Json], depth: int = 1) -> Json:
    chapter = {"name": name, "path": path, "source_path": path, "content": content, "sub_items": sub_items}
    # The book shows no numbers, but the length of a number decides the level in the sidebar.
    return {"Chapter": chapter | {"number": [0] * depth, "parent_names": []}}


def listing(file: str) -> Json:
    """Returns a chapter with the text of a file, or with the names in a folder."""
    source = REPOSITORY / file
    if source.is_dir():
        text = "\n".join(sorted(entry.name for entry in source.iterdir()))
    else:
        text = source.read_text(encoding="utf-8").rstrip()
    # The fence is longer than any in a comment of the file.
    content = f"# {file}\n\n``````{LANGUAGES.get(source.suffix, 'text')}\n{text}\n``````\n"
    return new_chapter(file, path_in_book(file), content, [], depth=2)


def main() -> None:
    # mdBook first asks with the arguments "supports RENDERER".
    if len(sys.argv) > 1:
        return
    _context, book = json.load(sys.stdin)

    # mdBook makes no page of the summary, but pages link to it.
    summary = (REPOSITORY / "docs/SUMMARY.md").read_text(encoding="utf-8").replace("\n# ", "\n## ")
    book["items"] += ["Separator", new_chapter("Summary", "SUMMARY.md", summary, [])]

    targets: set[str] = set()
    for chapter in chapters(book["items"]):
        if chapter["path"] == "reference/commands.md" and (page := os.environ.get("COMMANDS_PAGE")):
            chapter["content"] = Path(page).read_text(encoding="utf-8")
        targets |= move_into_book(chapter)

    # A missing file gets no page, so the check of links names the page that links to it.
    files = sorted(file for file in targets if is_listing(file) and (REPOSITORY / file).exists())
    overview = "# Linked files\n\n" + "".join(f"- [{file}](../{path_in_book(file)})\n" for file in files)
    book["items"].append(new_chapter("Linked files", f"source/{INDEX}", overview, [listing(file) for file in files]))
    json.dump(book, sys.stdout)


if __name__ == "__main__":
    main()
