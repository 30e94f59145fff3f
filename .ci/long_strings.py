#!/usr/bin/env python3
"""Reports the Rust string literals that must be wrapped with a backslash at the end of a line.

If a literal does not fit its line, rustfmt may leave the whole enclosing expression unformatted, and still exit
with 0. To find such a literal, this script puts a tab before it and checks whether rustfmt removes the tab.
Run the script from the repository's root, on formatted code.
"""

import re
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

from lint_scripts import repository_files

RUSTFMT_WIDTH = 100
MAX_WIDTH = 140
# A literal of this length fits at the left margin, but may not fit with its correct indentation.
LONG_LITERAL = 70
TOKEN = re.compile(
    r"""//[^\n]* | /\*.*?\*/ | \b[bc]?r(\#*)".*?"\1 | '(?:\\.|[^'\\])' | (?:\b[bc])?"(?:\\.|[^"\\])*" """,
    re.VERBOSE | re.DOTALL,
)


def end_column(token: re.Match[str]) -> int:
    return token.end() - token.string.rfind("\n", 0, token.end()) - 1


def overlong_literals(source: str) -> Iterator[tuple[int, re.Match[str]]]:
    """Yields the line index of each single-line literal that may be too wide and has a space to wrap at."""
    for token in TOKEN.finditer(source):
        is_wrappable = token[0].startswith('"') and "\n" not in token[0] and " " in token[0]
        if is_wrappable and (end_column(token) >= RUSTFMT_WIDTH or len(token[0]) >= LONG_LITERAL):
            yield source.count("\n", 0, token.start()), token


def skipped_lines(source: str, literals: list[tuple[int, re.Match[str]]], *, shorten: bool) -> set[int]:
    """Puts a tab before each literal, and returns the lines in which rustfmt leaves that tab."""
    for index, token in reversed(literals):
        text = f'"{index}"' if shorten else token[0]
        source = f"{source[: token.start()]}\t{text}{source[token.end() :]}"
    command = ["rustfmt", "--edition", "2024"]
    result = subprocess.run(command, input=source, stdout=subprocess.PIPE, text=True, check=True)
    return {index for index, token in literals if (f'\t"{index}"' if shorten else f"\t{token[0]}") in result.stdout}


def literals_to_wrap(source: str) -> list[tuple[int, re.Match[str]]]:
    literals = list(overlong_literals(source))
    if not literals:
        return []
    indexes = skipped_lines(source, literals, shorten=False)
    indexes |= {index for index, token in literals if end_column(token) > MAX_WIDTH}
    if indexes:
        # The author formats macros such as json!, and items with #[rustfmt::skip], whatever their strings' length.
        indexes -= skipped_lines(source, literals, shorten=True)
    return [(index, token) for index, token in literals if index in indexes]


def rust_files() -> list[Path]:
    files = (path for path in repository_files() if path.suffix == ".rs")
    return [path for path in files if not path.read_text().startswith("// This file is @generated")]


def main() -> None:
    problems = [
        f"{path}:{index + 1}: this string is too long for rustfmt; continue it on the next line with \\"
        for path in rust_files()
        for index, _ in literals_to_wrap(path.read_text())
    ]
    if problems:
        sys.exit("\n".join(problems))


if __name__ == "__main__":
    main()
