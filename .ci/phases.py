#!/usr/bin/env python3
"""Runs Justfile recipes as the phases of one run, and prints each phase's duration at the end.

Usage: phases.py RECIPE... [-- ARGUMENT...]

The arguments go to the last recipe. The run stops at the first phase that fails.
"""

import os
import resource
import select
import subprocess
import sys
import time
from dataclasses import dataclass

# A phase that prints nothing for this many seconds is reported as still running.
SILENCE_SECONDS = float(os.environ.get("PHASES_SILENCE_SECONDS", "45"))


@dataclass
class Phase:
    command: list[str]
    result: str = "not run"
    seconds: float = 0
    cpu_seconds: float = 0


def minutes(seconds: float) -> str:
    whole = round(seconds)
    return f"{whole // 60}m{whole % 60:02}s"


def children_cpu_seconds() -> float:
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime


def relay_output(process: subprocess.Popen[bytes], name: str) -> None:
    """Copies the process's output until the process exits. A daemon that it started may keep the pipe open."""
    assert process.stdout is not None
    pipe = process.stdout.fileno()
    started = last_output = time.monotonic()
    while True:
        exited = process.poll() is not None
        readable, _, _ = select.select([pipe], [], [], 0 if exited else 0.2)
        if readable:
            chunk = os.read(pipe, 65536)
            if not chunk:
                return
            sys.stdout.buffer.write(chunk)
        elif exited:
            return
        elif time.monotonic() - last_output >= SILENCE_SECONDS:
            print(f"{name}: still running after {minutes(time.monotonic() - started)}")
        else:
            continue
        sys.stdout.flush()
        last_output = time.monotonic()


def run(phase: Phase) -> int:
    name = phase.command[0]
    print(f"==> {name}", flush=True)
    colors = {"CARGO_TERM_COLOR": "always"} if sys.stdout.isatty() else {}
    started, cpu_before = time.monotonic(), children_cpu_seconds()
    phase.result = "interrupted"
    process = subprocess.Popen(
        ["just", *phase.command], stdout=subprocess.PIPE, stderr=subprocess.STDOUT, env=colors | dict(os.environ)
    )
    try:
        relay_output(process, name)
    except KeyboardInterrupt:
        # The terminal has sent the signal to the phase too. Its last output explains what was stopped.
        relay_output(process, name)
        raise
    finally:
        code = process.wait()
        phase.seconds, phase.cpu_seconds = time.monotonic() - started, children_cpu_seconds() - cpu_before
    phase.result = "ok" if code == 0 else "FAILED"
    return code


def summary(phases: list[Phase]) -> str:
    total = Phase(["total"], "", sum(phase.seconds for phase in phases), sum(phase.cpu_seconds for phase in phases))
    rows = [("phase", "time", "CPU", "result")]
    rows += [(p.command[0], minutes(p.seconds), minutes(p.cpu_seconds), p.result) for p in [*phases, total]]
    return "\n".join(f"{name:<20}{wall:>8}{cpu:>8}  {result}".rstrip() for name, wall, cpu, result in rows)


def main(words: list[str]) -> int:
    end = words.index("--") if "--" in words else len(words)
    phases = [Phase([name]) for name in words[:end]]
    if not phases:
        print(__doc__, file=sys.stderr)
        return 2
    phases[-1].command += words[end + 1 :]
    try:
        return next((code for phase in phases if (code := run(phase)) != 0), 0)
    except KeyboardInterrupt:
        return 130
    finally:
        print(f"\n{summary(phases)}", flush=True)


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
