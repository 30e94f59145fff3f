#!/usr/bin/env python3
"""Runs or lists the end-to-end suites, which are the Justfile's recipes named e2e-*.

Usage: e2e.py [SUITE [ARGUMENT...]]
"""

import json
import os
import subprocess
import sys
import textwrap
from pathlib import Path

PREFIX = "e2e-"


def suites_and_aliases() -> tuple[dict[str, str], dict[str, str]]:
    """Returns each suite's description, and the suite that each alias stands for."""
    dump = subprocess.run(["just", "--dump", "--dump-format", "json"], check=True, stdout=subprocess.PIPE)
    justfile = json.loads(dump.stdout)
    recipes, aliases = justfile["recipes"].items(), justfile["aliases"].items()
    return (
        {name.removeprefix(PREFIX): recipe["doc"] for name, recipe in recipes if name.startswith(PREFIX)},
        {name: alias["target"].removeprefix(PREFIX) for name, alias in aliases},
    )


def listing(suites: dict[str, str]) -> str:
    lines = ["Usage: just e2e SUITE [TEST]", "Durations are for two cores without KVM, after the builds.", ""]
    indent = " " * (max(map(len, suites)) + 2)
    for name, description in suites.items():
        tests, needs, duration = description.split(" | ")
        lines += textwrap.wrap(tests, 100, initial_indent=name.ljust(len(indent)), subsequent_indent=indent)
        lines.append(f"{indent}needs: {needs}; takes: {duration}")
    return "\n".join(lines)


def main(arguments: list[str]) -> int:
    suites, aliases = suites_and_aliases()
    if not arguments:
        print(listing(suites))
        return 0
    suite = aliases.get(arguments[0], arguments[0])
    if suite not in suites:
        print(f"e2e: there is no suite {arguments[0]!r}. The suites are: {', '.join(suites)}", file=sys.stderr)
        return 2
    phases = Path(__file__).with_name("phases.py")
    os.execv(phases, [str(phases), PREFIX + suite, "--", *arguments[1:]])


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
