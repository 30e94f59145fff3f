"""MkDocs hooks for the manual's site."""

import posixpath
import re
from typing import Any

LINK = re.compile(r"\[((?:[^\[\]`]|`[^`]*`)+)\]\((\.\./[^)\s]*)(?: \"[^\"]*\")?\)")


def on_page_markdown(markdown: str, page: Any, **_: object) -> str:
    # A search should find the guide for a task before a reference or design page that mentions the task.
    if not page.file.src_uri.startswith(("operations/", "clouds/")):
        page.meta["search"] = {"boost": 0.01 if page.file.src_uri.endswith("-reference.md") else 0.3}
    return unlink_source_files(markdown, posixpath.dirname(page.file.src_uri))


def unlink_source_files(markdown: str, folder: str) -> str:
    """Turns links to files outside docs/ into plain text, because the site does not contain those files."""

    def replace(link: re.Match[str]) -> str:
        text, target = link[1], posixpath.normpath(posixpath.join(folder, link[2]))
        if not target.startswith("../"):
            return link[0]
        path = target.removeprefix("../")
        return f"`{path}`" if path.endswith(text.strip("`")) else f"{text} (`{path}`)"

    return LINK.sub(replace, markdown)
