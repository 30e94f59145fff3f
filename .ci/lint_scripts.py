#!/usr/bin/env python3
"""Lints the repository's shell, Python and Go files, except those listed in .ci/lint-exempt.

Run it from the repository's root. It also checks files that Git does not track yet.
"""

import re
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

EXEMPT_LIST = Path(".ci/lint-exempt")
LANGUAGE_BY_SUFFIX = {".sh": "shell", ".bash": "shell", ".py": "python", ".go": "go"}
LANGUAGE_BY_SHEBANG = {"shell": re.compile(rb"#!.*\b(ba|da|a)?sh\b"), "python": re.compile(rb"#!.*\bpython")}


def repository_files() -> list[Path]:
    command = ["git", "ls-files", "-z", "--cached", "--others", "--exclude-standard"]
    names = subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True).stdout.split("\0")
    return sorted(path for path in set(map(Path, names)) if path.is_file() and not path.is_symlink())


def exempt_files() -> set[Path]:
    lines = EXEMPT_LIST.read_text().splitlines()
    return {Path(line) for line in lines if line and not line.startswith("#")}


def language_of(path: Path) -> str | None:
    if path.suffix in LANGUAGE_BY_SUFFIX:
        return LANGUAGE_BY_SUFFIX[path.suffix]
    with path.open("rb") as file:
        first_line = file.readline(200)
    return next((name for name, shebang in LANGUAGE_BY_SHEBANG.items() if shebang.match(first_line)), None)


def succeeds(*command: str | Path) -> bool:
    return subprocess.run(command, check=False, stdin=subprocess.DEVNULL).returncode == 0


def lint_shell(files: list[Path]) -> bool:
    return succeeds("shellcheck", "--external-sources", "--source-path=SCRIPTDIR", "--", *files)


def lint_python(files: list[Path]) -> bool:
    results = [
        succeeds("ruff", "check", "--quiet", "--no-cache", "--", *files),
        succeeds("ruff", "format", "--quiet", "--no-cache", "--diff", "--", *files),
    ]
    # One run per file, because scripts in different folders may have the same module name.
    # --follow-imports=silent hides errors in exempt modules that a new file imports.
    # The extension builder imports modules from image/.
    mypy = ["env", "MYPYPATH=image", "mypy", "--strict", "--follow-imports=silent", "--no-error-summary"]
    mypy += ["--cache-dir=target/mypy"]
    results += [succeeds(*mypy, "--", path) for path in files if not is_python_test(path)]
    return all(results)


def is_python_test(path: Path) -> bool:
    return "tests" in path.parent.parts or path.name.startswith("test_")


def lint_go(files: list[Path]) -> bool:
    gofmt = subprocess.run(["gofmt", "-d", "--", *files], check=False, stdout=subprocess.PIPE, text=True)
    print(gofmt.stdout, end="")
    results = [gofmt.returncode == 0 and not gofmt.stdout]
    # These packages import Kubernetes or etcd, so image/components.sh vets them while it has compiled dependencies.
    folders = {path.parent for path in files if not (path.parent / "check_mode.go").exists()}
    results += [vet_package(folder, files) for folder in sorted(folders)]
    return all(results)


def vet_package(folder: Path, checked: list[Path]) -> bool:
    """Runs `go vet`, which needs a whole package, and ignores its findings in exempt files."""
    sources = sorted(folder.glob("*.go"))
    in_module = any((parent / "go.mod").exists() for parent in [folder, *folder.parents])
    command = ["go", "vet", *(["."] if in_module else [path.name for path in sources])]
    vet = subprocess.run(command, cwd=folder, check=False, stderr=subprocess.PIPE, text=True)
    if vet.returncode == 0:
        return True
    exempt = tuple(f"{path.name}:" for path in sources if path not in checked)
    findings = [line for line in vet.stderr.splitlines() if not line.startswith(("#", "go: downloading "))]
    relevant = [line for line in findings if not line.removeprefix("./").startswith(exempt)]
    for line in relevant:
        print(f"go vet in {folder}: {line}")
    return bool(findings) and not relevant


LINTERS: dict[str, Callable[[list[Path]], bool]] = {"shell": lint_shell, "python": lint_python, "go": lint_go}


def main() -> int:
    files, exempt = repository_files(), exempt_files()
    failed = []
    for path in sorted(exempt - set(files)):
        failed.append(f"{EXEMPT_LIST} names {path}, which does not exist: remove the line")
    languages = {path: language_of(path) for path in files if path not in exempt}
    for language, lint in LINTERS.items():
        selected = [path for path, found in languages.items() if found == language]
        print(f"lint: {language} files to check: {len(selected)}", flush=True)
        if selected and not lint(selected):
            failed.append(f"the {language} checks failed")
    for message in failed:
        print(f"lint: {message}", file=sys.stderr)
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
