"""Runs programs, reports progress and caches results."""

import hashlib
import os
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterator
from pathlib import Path


class BuildError(Exception):
    """A problem that ends the build. The message is shown to the user."""


def log(message: str) -> None:
    print(f"extension: {message}", file=sys.stderr, flush=True)


def run(*command: str | Path, cwd: Path | None = None) -> str:
    """Returns the command's standard output. A failure is reported with the end of both outputs."""
    result = subprocess.run(
        command, cwd=cwd, stdin=subprocess.DEVNULL, capture_output=True, text=True, errors="replace", check=False
    )
    if result.returncode != 0:
        last_lines = (result.stdout + result.stderr).splitlines()[-30:]
        raise BuildError("\n  ".join([f"{command[0]} failed with exit code {result.returncode}:", *last_lines]))
    return result.stdout


def sha256(path: Path) -> str:
    with path.open("rb") as file:
        return hashlib.file_digest(file, "sha256").hexdigest()


def files_below(root: Path) -> Iterator[str]:
    """Yields the relative paths of all files and symbolic links."""
    for folder, directories, names in os.walk(root):
        links = [name for name in directories if Path(folder, name).is_symlink()]
        yield from (str(Path(folder, name).relative_to(root)) for name in sorted(names + links))


def cached(cache: Path, name: str, inputs: list[str], build: Callable[[Path], object]) -> Path:
    """Returns a directory that `build` has filled for these inputs. Older results of this name are deleted."""
    parent = cache / name
    result = parent / hashlib.sha256("\n".join(inputs).encode()).hexdigest()[:16]
    if not result.exists():
        shutil.rmtree(parent, ignore_errors=True)
        parent.mkdir(parents=True)
        with tempfile.TemporaryDirectory(dir=parent) as work:
            output = Path(work, "output")
            output.mkdir()
            build(output)
            output.rename(result)
    return result
