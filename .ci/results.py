#!/usr/bin/env python3
"""Keeps the latest result of each end-to-end suite and of the benchmarks. docs/testing.md describes the file.

Usage: results.py SUITE PART COMMAND...

Runs COMMAND and records its result. PART is empty if the command runs the whole suite.
"""

import fcntl
import json
import os
import re
import signal
import subprocess
import sys
import time
from collections.abc import Callable
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import get_type_hints

from phases import children_cpu_seconds, minutes

ROOT = Path(__file__).resolve().parents[1]
FILE = ROOT / "qemu-tests/results.jsonl"
# More than the largest suite has test files, so that a suite can be run file by file.
MAX_PARTS_PER_SUITE = 40
# A run with one of these variables tests other components than the suite does by default.
VERSION_VARIABLES = ["KUBERNETES_MINOR", "ETCD_MINOR", "KUBERNETES_SERVER_TARBALL"]
INTERRUPTED_CODES = {128 + number for number in (signal.SIGHUP, signal.SIGINT, signal.SIGTERM)}
# A usage error, and nextest's exit code for a filter that matches no test.
BAD_SELECTION_CODES = {2, 4}


@dataclass(frozen=True)
class Entry:
    suite: str
    part: str
    commit: str
    result: str
    seconds: int | None = None
    cpu_seconds: int | None = None
    cpu: str | None = None
    note: str | None = None

    def overrides_components(self) -> bool:
        return self.part.partition("=")[0] in VERSION_VARIABLES

    def line(self) -> str:
        return json.dumps({name: value for name, value in asdict(self).items() if value is not None})


class DamagedFile(Exception):
    pass


def parse(line: bytes) -> Entry:
    entry = Entry(**json.loads(line))
    for name, expected in get_type_hints(Entry).items():
        if not isinstance(getattr(entry, name), expected):
            raise TypeError(f"{name} has the wrong type")
    if entry.result not in ("passed", "failed"):
        raise ValueError("result must be passed or failed")
    return entry


def load() -> list[Entry]:
    entries = []
    for number, line in enumerate(FILE.read_bytes().splitlines() if FILE.exists() else [], 1):
        try:
            if line.strip():
                entries.append(parse(line))
        except (TypeError, ValueError) as error:
            raise DamagedFile(
                f"{FILE}:{number}: invalid entry ({error}). Delete the line, or restore the file from Git."
            ) from error
    return entries


def load_or_warn() -> list[Entry]:
    try:
        return load()
    except (DamagedFile, OSError) as error:
        print(f"results: {error}", file=sys.stderr)
        return []


def updated(entries: list[Entry], new: Entry) -> list[Entry]:
    """Returns the entries with `new`, sorted by suite. A suite's own entry precedes its parts, oldest part first."""
    others = [entry for entry in entries if entry.suite != new.suite]
    own = [entry for entry in entries if entry.suite == new.suite and entry.part != new.part] + [new]
    if not new.part and new.result == "passed":
        own = [entry for entry in own if entry.overrides_components()] + [new]
    whole = [entry for entry in own if not entry.part]
    parts = [entry for entry in own if entry.part][-MAX_PARTS_PER_SUITE:]
    return sorted(others + whole + parts, key=lambda entry: entry.suite)


def store(new: Entry) -> None:
    # The lock is on the directory, because the file is replaced.
    directory = os.open(FILE.parent, os.O_RDONLY)
    try:
        fcntl.flock(directory, fcntl.LOCK_EX)
        temporary = FILE.with_name(FILE.name + ".new")
        temporary.write_text("".join(entry.line() + "\n" for entry in updated(load(), new)))
        temporary.replace(FILE)
    finally:
        os.close(directory)


def current_commit() -> str:
    return subprocess.check_output([ROOT / "image/dist/commit.sh", "--untracked"], text=True).strip()


def kvm_failed_since_boot() -> bool:
    """Whether a test boot has found that /dev/kvm runs no machines. The crate in agent/kvm writes these files."""
    cache = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache") / "machined"
    boot = b"\nboot " + Path("/proc/sys/kernel/random/boot_id").read_bytes()
    return any(boot in file.read_bytes() for file in cache.glob("no-kvm*"))


def host_cpu() -> str:
    model = re.search(r"^model name\s*: (.+)", Path("/proc/cpuinfo").read_text(), re.MULTILINE)
    # Only failed test boots are stored, and many suites boot no VM, so the record cannot claim that KVM works.
    may_have_kvm = os.access("/dev/kvm", os.R_OK | os.W_OK) and not kvm_failed_since_boot()
    kvm = "unverified KVM" if may_have_kvm else "no KVM"
    return f"{len(os.sched_getaffinity(0))} x {model[1] if model else os.uname().machine}, {kvm}"


def record(suite: str, part: str, run: Callable[[], int]) -> int:
    """Calls `run`, stores the result, and returns the run's exit code even if the result cannot be stored."""
    # An early warning leaves time to repair the file during the run.
    load_or_warn()
    commit, started, cpu_before = current_commit(), time.monotonic(), children_cpu_seconds()
    code = run()
    seconds, cpu_seconds = round(time.monotonic() - started), round(children_cpu_seconds() - cpu_before)
    if code < 0 or code in INTERRUPTED_CODES or (part and code in BAD_SELECTION_CODES):
        return 128 - code if code < 0 else code
    # Suites compile as they go, so they may have tested a change that was made during the run.
    if commit not in ("unknown", current_commit()):
        commit = commit.removesuffix("-dirty") + "-dirty"
    # The file is committed, so a tarball is recorded without its directory.
    versions = [f"{name}={Path(os.environ[name]).name}" for name in VERSION_VARIABLES if os.environ.get(name)]
    part = " ".join(filter(None, [*versions, part]))
    entry = Entry(suite, part, commit, "failed" if code else "passed", seconds, cpu_seconds, host_cpu())
    try:
        store(entry)
        print(f"results: recorded in {FILE.relative_to(ROOT)}", file=sys.stderr)
    except (DamagedFile, OSError) as error:
        print(f"results: {error}\nresults: this entry was not recorded: {entry.line()}", file=sys.stderr)
    return code


def table(suites: list[str], entries: list[Entry]) -> str:
    rows = [["SUITE AND PARTS", "RESULT", "COMMIT", "TIME", "CPU"]]
    for suite in suites:
        own = sorted((entry for entry in entries if entry.suite == suite), key=lambda entry: entry.part)
        if all(entry.part for entry in own):
            rows.append([suite, "no full run", "", "", ""])
        for entry in own:
            commit = re.sub(r"^(\w{8})\w+", r"\1", entry.commit)
            duration = "" if entry.seconds is None else minutes(entry.seconds)
            rows.append([f"  {entry.part}" if entry.part else suite, entry.result, commit, duration, entry.cpu or ""])
    widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
    return "\n".join("  ".join(map(str.ljust, row, widths)).rstrip() for row in rows)


def run_command(command: list[str]) -> int:
    """Runs a command, and waits for its cleanup after a signal. The terminal sends SIGINT to the command too."""
    process = subprocess.Popen(command)
    signal.signal(signal.SIGTERM, lambda *_: process.terminate())
    try:
        return process.wait()
    except KeyboardInterrupt:
        process.wait()
        return 128 + signal.SIGINT


def main(arguments: list[str]) -> int:
    if len(arguments) < 3:
        print(__doc__, file=sys.stderr)
        return 2
    suite, part, *command = arguments
    return record(suite, part, lambda: run_command(command))


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
