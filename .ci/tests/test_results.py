"""Runs mock suites through the real `just`, e2e.py and results.py, in a temporary repository."""

import json
import os
import re
import shutil
import signal
import subprocess
import tempfile
import unittest
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
# Replaces the suites' work, but keeps the real recipes that lead to the suites.
JUSTFILE = """
set allow-duplicate-recipes
import 'real.just'
setup:
release:
# mock | nothing | 1 s
e2e-booted filter="":
    @image/bench.sh
"""


class Results(unittest.TestCase):
    def setUp(self):
        self.root = Path(self.enterContext(tempfile.TemporaryDirectory())) / "checkout"
        for folder in [".ci", "image/dist", "qemu-tests"]:
            (self.root / folder).mkdir(parents=True)
        for name in [".ci/e2e.py", ".ci/phases.py", ".ci/results.py", "image/dist/commit.sh", ".gitignore"]:
            shutil.copy(ROOT / name, self.root / name)
        shutil.copy(ROOT / "Justfile", self.root / "real.just")
        (self.root / "Justfile").write_text(JUSTFILE)
        (self.root / "image/bench.sh").write_text('#!/bin/bash\neval "$ACTION"\n')
        (self.root / "image/bench.sh").chmod(0o755)
        self.file = self.root / "qemu-tests/results.jsonl"
        self.file.touch()
        self.shell("git init && git add . && git -c user.name=test -c user.email=test@example.com commit -m test")
        self.commit = self.shell("git rev-parse HEAD")[0].strip()

    def start(self, command):
        return subprocess.Popen(
            # A test run in the background inherits an ignored SIGINT.
            ["env", "--default-signal=INT", "bash", "-c", command],
            cwd=self.root,
            env={"PATH": os.environ["PATH"], "HOME": str(self.root.parent)},
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            text=True,
            start_new_session=True,
        )

    def shell(self, command, code=0):
        process = self.start(command)
        output = process.communicate(timeout=120)
        self.assertEqual(process.returncode, code, output)
        return output

    def column(self, name):
        return [json.loads(line)[name] for line in self.file.read_text().splitlines()]

    def test_latest_run_replaces_the_entry_and_is_listed(self):
        self.shell("just e2e booted")
        self.shell("ACTION='sleep 1; exit 100' just e2e booted", 100)
        self.assertEqual(self.column("commit"), [self.commit])
        self.assertGreaterEqual(self.column("seconds")[0], 1)
        self.assertRegex(self.shell("just e2e")[0], rf"\nbooted +failed +{self.commit[:8]} +\d+m\d\ds +\d+ x .*KVM\n")

    def test_kvm_that_failed_since_this_boot_is_recorded_as_no_kvm(self):
        failure = self.root.parent / ".cache/machined/no-kvm-usr-bin-qemu"
        failure.parent.mkdir(parents=True)
        this_boot = Path("/proc/sys/kernel/random/boot_id").read_text().strip()
        # The host may have no /dev/kvm, so the access check is replaced.
        script = "import os, results; os.access = lambda *_: True; print(results.host_cpu())"
        for boot, expected in [(this_boot, "no KVM"), ("an-earlier-boot", "unverified KVM")]:
            failure.write_text(f"/dev/kvm runs no machines\nboot {boot}\nuser 0\n")
            self.assertRegex(self.shell(f"cd .ci && python3 -B -c '{script}'")[0], f", {expected}\n$")

    def test_filtered_run_does_not_count_for_the_suite(self):
        self.shell("just e2e booted install && KUBERNETES_MINOR=1.35 just e2e booted")
        self.assertEqual(self.column("part"), ["install", "KUBERNETES_MINOR=1.35"])
        self.assertRegex(self.shell("just e2e")[0], r"\nbooted +no full run\n")

    def test_only_a_passed_full_run_removes_the_parts(self):
        self.shell("just e2e booted install && ACTION=false just e2e booted", 1)
        self.assertEqual(self.column("result"), ["failed", "passed"])
        self.shell("just e2e booted")
        self.assertEqual(self.column("part"), [""])

    def test_full_run_keeps_the_parts_that_tested_other_components(self) -> None:
        self.shell("ACTION=false KUBERNETES_MINOR=1.35 just e2e booted", 1)
        self.shell("ACTION=false ETCD_MINOR=3.6 just e2e booted install", 1)
        self.shell("KUBERNETES_SERVER_TARBALL=/downloads/server.tar.gz just e2e booted && just e2e booted")
        parts = ["", "KUBERNETES_MINOR=1.35", "ETCD_MINOR=3.6 install", "KUBERNETES_SERVER_TARBALL=server.tar.gz"]
        self.assertEqual(self.column("part"), parts)
        self.assertEqual(self.column("result"), ["passed", "failed", "failed", "passed"])

    def test_oldest_part_is_dropped_at_the_limit(self):
        parts = ["", *map(str, range(40))]
        entries = [{"suite": "booted", "part": part, "commit": "unknown", "result": "passed"} for part in parts]
        self.file.write_text("\n".join(map(json.dumps, entries)))
        self.shell("just e2e booted new")
        self.assertEqual(self.column("part"), ["", *parts[2:], "new"])

    def test_bad_selection_is_not_recorded(self):
        self.shell("ACTION='exit 4' just e2e booted typo", 4)
        self.assertIn("too many arguments", self.shell("just e2e booted one two", 2)[1])
        self.assertEqual(self.file.read_text(), "")

    def test_interrupted_run_is_not_recorded(self):
        for recipe in ["e2e booted", "bench"]:
            for number in [signal.SIGINT, signal.SIGTERM]:
                process = self.start(f"ACTION='echo started; exec sleep 30' just {recipe}")
                self.assertIn("started\n", process.stdout)
                os.killpg(process.pid, number)
                process.communicate(timeout=60)
                self.assertEqual(self.file.read_text(), "", (recipe, number))

    def test_earlier_names_are_recorded_under_the_current_name(self):
        self.shell("just stories && just stories 'a b' && just e2e stories c")
        self.assertEqual(self.column("suite"), ["booted"] * 3)
        self.assertEqual(self.column("part"), ["", "a b", "c"])

    def test_phase_of_the_default_suite_records_nothing(self):
        self.shell("just booted")
        self.assertEqual(self.file.read_text(), "")

    def test_bench_keeps_progress_out_of_its_table(self):
        self.assertEqual(self.shell("ACTION='echo progress >&2; echo table' just bench join load")[0], "table\n")
        self.assertEqual(self.column("part"), ["join load"])

    def test_change_before_or_during_the_run_marks_the_commit_dirty(self):
        self.shell("ACTION='touch new.rs' just bench during && ACTION='rm new.rs' just bench before")
        self.assertEqual(self.column("commit"), [self.commit + "-dirty"] * 2)

    def test_results_do_not_make_a_release_dirty(self):
        self.assertEqual(self.shell("just bench && touch key && image/dist/commit.sh")[0], f"{self.commit}\n")
        self.assertEqual(self.shell("echo >>Justfile && image/dist/commit.sh")[0], f"{self.commit}-dirty\n")

    def test_commit_is_unknown_without_a_repository_of_its_own(self):
        self.file.unlink()
        self.shell("mv .git .. && just bench")
        self.assertEqual(self.column("commit"), ["unknown"])

    def test_concurrent_runs_keep_all_entries(self):
        store = "from results import *; [store(Entry('$n', str(i), 'unknown', 'passed')) for i in range(20)]"
        self.shell(f'for n in a b c; do PYTHONPATH=.ci python3 -c "{store}" & done; wait')
        self.assertEqual(len(self.column("part")), 60)

    def test_damaged_file_is_kept_and_does_not_fail_the_run(self):
        for line in [b"<<<<<<< HEAD", b"[]", b"\xff", b'{"suite": 1, "part": "", "commit": "", "result": "passed"}']:
            self.file.write_bytes(line)
            self.assertRegex(self.shell("just bench")[1], r'results.jsonl:1: .*\n.*not recorded: \{"suite": "bench"')
            self.assertEqual(self.file.read_bytes(), line)
        self.assertIn("needs: ", self.shell("just e2e")[0])

    def test_checked_in_file_is_valid(self):
        shutil.copy(ROOT / "qemu-tests/results.jsonl", self.file)
        listing, errors = self.shell("just e2e")
        self.assertEqual(errors, "")
        for suite in self.column("suite"):
            self.assertIn(f"\n{suite} ", listing)


class RecordTest(unittest.TestCase):
    def test_each_suite_has_an_entry_or_the_manual_says_that_it_has_none(self):
        suites = set(re.findall(r"^e2e-([\w-]+)", (ROOT / "Justfile").read_text(), re.MULTILINE))
        entries = (ROOT / "qemu-tests/results.jsonl").read_text().splitlines()
        recorded = {json.loads(line)["suite"] for line in entries}
        sentence = re.search(r"These suites have no entry:([^.]*)", (ROOT / "docs/testing.md").read_text())
        declared = set(re.findall(r"`([\w-]+)`", sentence[1] if sentence else ""))
        self.assertEqual(suites - recorded - declared, set(), "run these suites with `just e2e SUITE`")
