"""Tests that CI's copy of a checkout never lets Cargo reuse an outdated build."""

import os
import subprocess
import tempfile
import unittest
from pathlib import Path

SCRIPT = Path(__file__).resolve().parent.parent / "copy-checkout"
LONG_AGO = 1_000_000_000


def write_old_file(path, text):
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(text)
    os.utime(path, (LONG_AGO, LONG_AGO))


class CopyCheckout(unittest.TestCase):
    def setUp(self):
        folder = Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.source, self.copy = folder / "source", folder / "copy"
        self.source.mkdir()

    def run_script(self):
        subprocess.run([SCRIPT, self.source, self.copy], check=True, timeout=60)

    def test_unchanged_file_keeps_its_time(self):
        write_old_file(self.copy / "lib.rs", "same")
        (self.source / "lib.rs").write_text("same")
        self.run_script()
        self.assertEqual((self.copy / "lib.rs").stat().st_mtime, LONG_AGO)

    def test_changed_file_of_equal_size_and_time_gets_a_new_time(self):
        write_old_file(self.copy / "lib.rs", "old")
        write_old_file(self.source / "lib.rs", "new")
        self.run_script()
        self.assertEqual((self.copy / "lib.rs").read_text(), "new")
        self.assertGreater((self.copy / "lib.rs").stat().st_mtime, LONG_AGO)

    def test_only_the_build_directory_survives_from_an_earlier_run(self):
        for name in ["removed.rs", "agent/target/file", "target/binary"]:
            write_old_file(self.copy / name, "earlier")
        self.run_script()
        self.assertEqual(sorted(self.copy.rglob("*")), [self.copy / "target", self.copy / "target/binary"])
