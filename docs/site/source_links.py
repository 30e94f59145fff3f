"""An MkDocs hook that turns links to files outside docs/ into plain text.

Such links lead to source files. They work on a Git forge, but the site does not contain their targets.
"""

import posixpath
import re
from typing import Any

LINK = re.compile(r"\[((?:[^\[\]`]|`[^`]*`)+)\]\((\.\./[^)\s]*)(?: \"[^\"]*\")?\)")


def on_page_markdown(markdown: str, page: Any, **_: object) -> str:
    folder = posixpath.dirname(page.file.src_uri)

    def replace(link: re.Match[str]) -> str:
        text, target = link[1], posixpath.normpath(posixpath.join(folder, link[2]))
        if not target.startswith("../"):
            return link[0]
        path = target.removeprefix("../")
        return f"`{path}`" if path.endswith(text.strip("`")) else f"{text} (`{path}`)"

    return LINK.sub(replace, markdown)
