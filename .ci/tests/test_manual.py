"""Keeps records of test runs out of the manual."""

import re
import unittest
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
MAY_CITE_COMMITS = {"docs/bench.md", "docs/compatibility.md", "docs/operations/older-builds.md"}
CODE_BLOCK = re.compile(r"^ *```.*?^ *```", re.MULTILINE | re.DOTALL)
# A hash that lacks letters or digits looks like a number or a word, so it counts only after "commit".
COMMIT = re.compile(
    r"(?<![\w.-])(?!ed25519)(?=\w*\d)(?=\w*[a-f])(?:[0-9a-f]{7,12}|[0-9a-f]{40})\b|\b[Cc]ommit\s+`?[0-9a-f]{7,40}\b"
)


def cited_commits(text):
    return COMMIT.findall(CODE_BLOCK.sub("", text))


class Manual(unittest.TestCase):
    def test_only_benchmarks_and_compatibility_pages_cite_commits(self):
        pages = [*ROOT.glob("*.md"), *ROOT.glob("docs/**/*.md"), ROOT / "image/README.md"]
        cited = {str(page.relative_to(ROOT)): cited_commits(page.read_text()) for page in pages}
        wrong = {page: commits for page, commits in cited.items() if commits and page not in MAY_CITE_COMMITS}
        self.assertEqual(wrong, {}, "`just e2e` records test results, and migration steps belong in older-builds.md")

    def test_commits_are_distinguished_from_other_numbers(self):
        for text in ["| 1252c939 |", "at `10840ad`.", "at commit\n86784187"]:
            self.assertTrue(cited_commits(text), text)
        for text in ["ed25519", "1048576 bytes", "abcdef.0123456789abcdef", "```text\nID 1269c98e\n```"]:
            self.assertFalse(cited_commits(text), text)
