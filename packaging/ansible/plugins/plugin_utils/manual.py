"""Turns the names of pages in a message, such as docs/outage.md, into files that the reader can open on the control machine."""

from __future__ import annotations

import re
import shutil
from pathlib import Path

INSTALLED = Path("/usr/share/retcd/docs")
PAGE = re.compile(r"(?<![\w/])(?:/usr/share/retcd/)?docs/([\w/-]+\.md)")


def locate_pages(text: str) -> str:
    unpacked = Path(shutil.which("etcdutl") or "/").resolve().parent / "Documentation"

    def locate(page: re.Match[str]) -> str:
        paths = [directory / page[1] for directory in [INSTALLED, unpacked]]
        return next((str(path) for path in paths if path.exists()), f"Documentation/{page[1]} in retcd's tar.gz")

    return PAGE.sub(locate, text)
