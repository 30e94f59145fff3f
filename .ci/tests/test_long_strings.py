"""Runs long_strings.py on small Rust files."""

import subprocess
import tempfile
import unittest
from pathlib import Path

SCRIPT = Path(__file__).resolve().parents[1] / "long_strings.py"
WORDS = "word " * 21


class LongStringsTest(unittest.TestCase):
    def check(self, body: str) -> str:
        with tempfile.TemporaryDirectory() as folder:
            subprocess.run(["git", "init", "--quiet", folder], check=True)
            Path(folder, "lib.rs").write_text(f"fn f() {{\n{body}\n}}\n")
            result = subprocess.run([SCRIPT], cwd=folder, capture_output=True, text=True, timeout=60, check=False)
        self.assertEqual(result.returncode, 1 if result.stderr else 0)
        return result.stderr

    def test_string_that_switches_rustfmt_off_is_reported(self) -> None:
        self.assertIn("lib.rs:2: ", self.check(f'    list.push(Item::new(1,   "{WORDS}")).len();'))

    def test_string_at_the_left_margin_and_after_a_quote_in_a_comment_is_reported(self) -> None:
        self.assertIn("lib.rs:4: ", self.check(f'    /* 3.5" */\n    list.push(Item::new(\n"{WORDS[:95]}")).len();'))

    def test_very_wide_string_is_reported_although_rustfmt_copes(self) -> None:
        self.assertIn("lib.rs:3: ", self.check(f'    println!(\n        "{WORDS * 2}"\n    );'))

    def test_formatted_wrapped_and_raw_strings_and_comments_pass(self) -> None:
        for body in [
            f'    println!(\n        "{WORDS}"\n    );',
            f'    let text = "{WORDS[:60]}\\\n        {WORDS[:60]}";',
            f'    let text = r#"{WORDS * 2}"#;',
            f'    json!({{ "a": "{WORDS}" }});',
            f'    // "{WORDS * 2}"',
        ]:
            with self.subTest(body):
                self.assertEqual(self.check(body), "")
