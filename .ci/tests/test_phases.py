"""Runs phases.py and e2e.py with the real `just`."""

import os
import subprocess
import tempfile
import unittest
from pathlib import Path

CI = Path(__file__).resolve().parents[1]

JUSTFILE = """
good:
    @echo good ran
bad:
    @exit 7
quiet:
    @sleep 1
echo word:
    @echo "got {{ word }}"
"""


def phases(*arguments, silence="45"):
    with tempfile.TemporaryDirectory() as folder:
        Path(folder, "Justfile").write_text(JUSTFILE)
        environment = os.environ | {"PHASES_SILENCE_SECONDS": silence}
        command = [CI / "phases.py", *arguments]
        return subprocess.run(command, cwd=folder, env=environment, check=False, capture_output=True, text=True)


def e2e(*arguments):
    return subprocess.run([CI / "e2e.py", *arguments], cwd=CI.parent, check=False, capture_output=True, text=True)


class Phases(unittest.TestCase):
    def test_run_stops_at_the_first_failure_and_still_prints_durations(self):
        result = phases("good", "bad", "quiet")
        self.assertEqual(result.returncode, 7)
        self.assertRegex(result.stdout, r"good +0m\d\ds +0m\d\ds  ok\nbad .* FAILED\nquiet .* not run\ntotal ")

    def test_arguments_go_to_the_last_recipe(self):
        result = phases("good", "echo", "--", "two words")
        self.assertEqual(result.returncode, 0)
        self.assertIn("good ran\n==> echo\ngot two words\n", result.stdout)

    def test_silent_phase_is_reported_as_running(self):
        self.assertIn("quiet: still running after", phases("quiet", silence="0.1").stdout)


class Suites(unittest.TestCase):
    def test_list_has_requirements_and_durations(self):
        self.assertRegex(e2e().stdout, r"\nsecure-boot +HTTP boot.*\n +needs: QEMU; takes: ")

    def test_unknown_suite_is_refused_with_the_known_ones(self):
        result = e2e("bootet")
        self.assertEqual(result.returncode, 2)
        self.assertIn("booted-long", result.stderr)
