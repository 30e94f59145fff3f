"""Runs module_layers.py on small crates."""

import subprocess
import tempfile
import unittest
from pathlib import Path

SCRIPT = Path(__file__).resolve().parents[1] / "module_layers.py"
LAYERS = "mod high { use crate::low; } mod low; pub use high::High; fn helper() { high::run() }"


class ModuleLayersTest(unittest.TestCase):
    def check(self, files: dict[str, str], *arguments: str) -> str:
        with tempfile.TemporaryDirectory() as folder:
            for name, source in {"lib.rs": LAYERS, **files}.items():
                Path(folder, name).parent.mkdir(exist_ok=True)
                Path(folder, name).write_text(source)
            command = [SCRIPT, "lib.rs", *arguments]
            result = subprocess.run(command, cwd=folder, capture_output=True, text=True, timeout=60, check=False)
        self.assertEqual(result.returncode, 1 if result.stderr else 0)
        return result.stderr

    def test_every_form_of_upward_import_is_a_cycle(self) -> None:
        for source in [
            "use crate::high;",
            "pub use crate::high::High;",
            "use crate::{\n    low::{self, Low},\n    high::{High as Other},\n};",
            "use super::high::*;",
            "use crate::High;",
            "use crate::helper;",
            "use super::*; fn f(_: High) {}",
            "use crate as root; fn f() { root::high::run() }",
            "mod inner { fn f() { super::super::high::run::<u8>() } }",
            "fn f() { 1 as crate::high::Number }",
            "#[cfg(test)] mod tests {} use crate::high;",
            "struct S { #[cfg(test)] a: u8, b: crate::high::High }",
            """fn f<'a>() { g('"', "//", crate::high::run(), '"') }""",
        ]:
            with self.subTest(source):
                self.assertIn("low.rs uses", self.check({"low.rs": source}))

    def test_independent_modules_may_import_only_lower_modules(self) -> None:
        files = {"low.rs": "mod a; mod b; fn run() { a::run() }", "low/a.rs": "use std::fs;", "low/b.rs": ""}
        self.assertEqual(self.check(files, "--independent", "low"), "")
        files["low/a.rs"] = "use super::b::Shared;"
        self.assertEqual(self.check(files), "")
        self.assertIn("low/a.rs uses super::b::Shared", self.check(files, "--independent", "low"))
        self.assertIn("no modules to check", self.check(files, "--independent", "lwo"))

    def test_mod_files_and_nested_files_are_read(self) -> None:
        self.assertIn("low/mod.rs uses crate::high", self.check({"low/mod.rs": "use crate::high;"}))
        nested = {"low.rs": "mod real;", "low/real.rs": "use super::super::high;"}
        self.assertIn("low/real.rs uses super::super::high", self.check(nested))

    def test_comments_strings_and_tests_are_not_imports(self) -> None:
        for source in [
            "/// [`crate::high`]\n/* /* nested */ crate::high */",
            'const A: &str = r#"" crate::high "#;',
            "#[cfg(test)] mod tests;",
            "#[cfg(test)] mod tests { use crate::high; }",
            "#[cfg(test)] fn f<A, B>() { crate::high::run() }",
            "use other::high; fn f() { high::run() }",
        ]:
            with self.subTest(source):
                self.assertEqual(self.check({"low.rs": source}), "")

    def test_cycle_inside_a_named_group_fails(self) -> None:
        files = {"low.rs": "mod a { use super::b; } mod b { use crate::low::a; }"}
        self.assertEqual(self.check(files), "")
        self.assertIn("low has an import cycle", self.check(files, "low"))

    def test_too_many_top_level_modules_fail(self) -> None:
        self.assertEqual(self.check({"low.rs": ""}, "--max-modules=2"), "")
        self.assertIn("has 2 top-level modules", self.check({"low.rs": ""}, "--max-modules=1"))

    def test_modules_that_cannot_be_checked_fail(self) -> None:
        self.assertIn("cannot read the modules", self.check({}))
        self.assertIn("no modules to check", self.check({"low.rs": ""}, "typo"))
        self.assertIn("cannot follow #[path]", self.check({"low.rs": '#[path = "x.rs"] mod y;'}))
