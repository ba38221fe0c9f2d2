"""An mdBook preprocessor, so that the same pages work on a Git host and in the book.

It adds the pages of the repository's root that the manual links to, and removes the comments for tests/manual.
"""

import json
import posixpath
import re
import sys
from pathlib import Path
from typing import Any

# The name of each page in the repository and in the book.
ROOT_PAGES = {"CHANGELOG.md": "changelog.md", "SECURITY.md": "security-policy.md"}
RENAMED = ROOT_PAGES | {"docs/README.md": "index.md"}


def convert(text: str, source: str, path: str) -> str:
    """Converts the page that is `source` in the repository and `path` in the book."""

    def link(match: re.Match[str]) -> str:
        label, file, anchor = match.groups()
        target = posixpath.normpath(posixpath.join(posixpath.dirname(source), file))
        if target not in RENAMED and not re.match("docs/(?!dev/)", target):
            # Only the root's pages may link to files outside the book. tests/book reports the others.
            return label if source in ROOT_PAGES else match[0]
        target = RENAMED.get(target, target.removeprefix("docs/"))
        return f"[{label}]({posixpath.relpath(target, posixpath.dirname(path) or '.')}{anchor})"

    text = re.sub(r"<!-- test\b.*?-->", "<!-- -->", text, flags=re.S)
    return re.sub(r"\[([^\]]+)\]\(([\w./-]+)(#[^)]*|)\)", link, text)


def convert_chapters(items: list[Any]) -> None:
    for chapter in (item["Chapter"] for item in items if "Chapter" in item):
        chapter["content"] = convert(chapter["content"], f"docs/{chapter['path']}", chapter["path"])
        convert_chapters(chapter["sub_items"])


def main() -> None:
    context, book = json.load(sys.stdin)
    convert_chapters(book["items"])
    book["items"].append("Separator")
    for source, path in ROOT_PAGES.items():
        text = convert(Path(context["root"], source).read_text(), source, path)
        name = text.splitlines()[0].removeprefix("# ")
        chapter = {"name": name, "content": text, "path": path, "source_path": path, "sub_items": [], "parent_names": []}
        book["items"].append({"Chapter": chapter})
    json.dump(book, sys.stdout)


# mdBook first runs `supports RENDERER`, and reads only the exit code.
if __name__ == "__main__" and len(sys.argv) == 1:
    main()
