"""Checks that the pages for contributors name only files and items that exist."""

import re
import unittest
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
RELATIVE_PATH = re.compile(r"`([\w.-]+/[\w.@/-]*)`")
ITEM_IN_FILE = re.compile(r"`(?:\w+::)*(\w+)`,?\s+in\s+`(agent/[\w/-]+\.rs)`")
# An annotation prefix, a placeholder and a build directory.
NOT_SOURCE_PATHS = ("machined/", "NAME/tests.rs", "target/image/incremental")


def stale_references(text: str) -> list[str]:
    """Returns the paths that do not exist, and the items that are not in the named file."""
    # Some tables give paths relative to a crate or to the planner's sources.
    agent = ROOT / "agent"
    bases = [ROOT, agent, agent / "plan/src", *agent.iterdir()]
    bases += [ROOT / "machined-proto", ROOT / "qemu-tests"]
    stale = [
        path
        for path in RELATIVE_PATH.findall(text)
        if path not in NOT_SOURCE_PATHS and not any((base / path).exists() for base in bases)
    ]
    for item, path in ITEM_IN_FILE.findall(text):
        if path not in stale and not re.search(rf"\b{item}\b", (ROOT / path).read_text()):
            stale.append(f"{item} in {path}")
    return stale


class CodeGuideTest(unittest.TestCase):
    def test_paths_and_items_in_the_guides_exist(self) -> None:
        for page in ("docs/architecture.md", "docs/changing.md"):
            with self.subTest(page):
                self.assertEqual(stale_references((ROOT / page).read_text()), [])

    def test_missing_path_and_missing_item_are_reported(self) -> None:
        text = "`agent/gone.rs`, `agent/plan/` and `Gone` in `agent/plan/src/lib.rs`"
        self.assertEqual(stale_references(text), ["agent/gone.rs", "Gone in agent/plan/src/lib.rs"])
