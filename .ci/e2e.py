#!/usr/bin/env python3
"""Runs or lists the end-to-end suites, which are the Justfile's recipes named e2e-*, and records results.

Usage: e2e.py [SUITE [ARGUMENT...]]
"""

import json
import subprocess
import sys
import textwrap
from dataclasses import dataclass

import phases
import results

PREFIX = "e2e-"


@dataclass
class Suite:
    description: str
    max_arguments: int | None


def suites_and_aliases() -> tuple[dict[str, Suite], dict[str, str]]:
    """Returns the suites, and the suite that each earlier name stands for."""
    dump = subprocess.run(["just", "--dump", "--dump-format", "json"], check=True, stdout=subprocess.PIPE)
    suites, aliases = {}, {}
    for name, recipe in json.loads(dump.stdout)["recipes"].items():
        if name.startswith(PREFIX):
            variadic = any(parameter["kind"] != "singular" for parameter in recipe["parameters"])
            suites[name.removeprefix(PREFIX)] = Suite(recipe["doc"], None if variadic else len(recipe["parameters"]))
        for dependency in recipe["dependencies"]:
            if dependency["recipe"] == "e2e":
                aliases[name] = dependency["arguments"][0]
    return suites, aliases


def listing(suites: dict[str, Suite]) -> str:
    lines = ["Usage: just e2e SUITE [TEST]", "Durations are for two cores without KVM, after the builds.", ""]
    indent = " " * (max(map(len, suites)) + 2)
    for name, suite in suites.items():
        tests, needs, duration = suite.description.split(" | ")
        lines += textwrap.wrap(tests, 100, initial_indent=name.ljust(len(indent)), subsequent_indent=indent)
        lines.append(f"{indent}needs: {needs}; takes: {duration}")
    return "\n".join(lines)


def main(arguments: list[str]) -> int:
    suites, aliases = suites_and_aliases()
    if not arguments:
        table = results.table([*suites, "bench"], results.load_or_warn())
        sys.stdout.write(
            f"Latest results ({results.FILE.relative_to(results.ROOT)}):\n\n{table}\n\n{listing(suites)}\n"
        )
        return 0
    suite = aliases.get(arguments[0], arguments[0])
    if suite not in suites:
        print(f"e2e: there is no suite {arguments[0]!r}. The suites are: {', '.join(suites)}", file=sys.stderr)
        return 2
    selection = arguments[1:]
    # The recipes with the earlier names pass omitted arguments as empty strings.
    while selection and not selection[-1]:
        selection.pop()
    limit = suites[suite].max_arguments
    if limit is not None and len(selection) > limit:
        print(f"e2e: too many arguments: the suite {suite} takes {limit or 'none'}", file=sys.stderr)
        return 2
    return results.record(suite, " ".join(selection), lambda: phases.main([PREFIX + suite, "--", *selection]))


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
