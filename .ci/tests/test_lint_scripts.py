"""Runs the real linters, through lint_scripts.py, on small temporary repositories."""

import shutil
import subprocess
import tempfile
import unittest
from pathlib import Path

CI = Path(__file__).resolve().parents[1]

UNQUOTED = "#!/bin/sh\nrm $1\n"
UNTYPED = "def double(number):\n    return 2 * number\n"
GO_MODULE = {"tool/go.mod": "module example.com/tool\n\ngo 1.21\n"}
GO_CLEAN = "package main\n\nfunc main() {}\n"
GO_SUSPICIOUS = "package main\n\nfunc same(x int) int {\n\tx = x\n\treturn x\n}\n"


def lint(files, exempt=()):
    with tempfile.TemporaryDirectory() as folder:
        subprocess.run(["git", "init", "--quiet", folder], check=True)
        shutil.copy(CI.parent / "ruff.toml", folder)
        for name, text in {**files, ".ci/lint-exempt": "\n".join(exempt)}.items():
            path = Path(folder, name)
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_text(text)
        result = subprocess.run([CI / "lint_scripts.py"], cwd=folder, check=False, capture_output=True, text=True)
        return result.returncode, result.stdout + result.stderr


class LintScripts(unittest.TestCase):
    def assert_fails(self, finding, files, exempt=()):
        code, output = lint(files, exempt)
        self.assertEqual(code, 1, output)
        self.assertIn(finding, output)

    def assert_passes(self, files, exempt=()):
        code, output = lint(files, exempt)
        self.assertEqual(code, 0, output)

    def test_unquoted_variable_fails_in_a_new_shell_file(self):
        for name in ["new.sh", "bin/no extension", "-dash.sh"]:
            self.assert_fails("SC2086", {name: UNQUOTED})
        self.assert_passes({"new.sh": UNQUOTED.replace("$1", '"$1"')})

    def test_exempt_file_is_not_checked(self):
        self.assert_passes({"old.sh": UNQUOTED}, exempt=["old.sh"])

    def test_exempt_list_must_not_name_a_deleted_file(self):
        self.assert_fails("old.sh, which does not exist", {}, exempt=["old.sh"])

    def test_python_tests_are_linted_but_need_no_types(self):
        self.assert_fails("no-untyped-def", {"tool.py": UNTYPED})
        self.assert_passes({"tests/tool.py": UNTYPED})
        self.assert_fails("`os` imported but unused", {"tests/tool.py": "import os\n"})

    def test_unformatted_go_fails(self):
        self.assert_fails("+func main() {}", {**GO_MODULE, "tool/main.go": "package main\nfunc  main(){}\n"})

    def test_go_vet_reports_only_new_files(self):
        files = {**GO_MODULE, "tool/main.go": GO_CLEAN, "tool/same.go": GO_SUSPICIOUS}
        self.assert_fails("self-assignment", files, exempt=["tool/main.go"])
        self.assert_passes(files, exempt=["tool/same.go"])
