"""Finds programs, libraries and kernel modules for the wrong CPU architecture.

Usage: foreign_binaries.py ELF_MACHINE FOLDER

A program for the build host even runs during a cross build, so nothing else would notice it before a machine boots.
"""

import os
import sys
from pathlib import Path

# These files run on devices, which have processors of their own.
FIRMWARE = ("lib/firmware/", "usr/lib/firmware/")
# eBPF objects run on every architecture.
BPF_MACHINE = 247


def elf_machine(file: Path) -> int | None:
    """Returns the machine number in the file's ELF header, or None for any other file."""
    with file.open("rb") as opened:
        header = opened.read(20)
    if len(header) < 20 or not header.startswith(b"\x7fELF"):
        return None
    return int.from_bytes(header[18:], "big" if header[5] == 2 else "little")


def foreign_binaries(root: Path, expected: int) -> list[str]:
    """Returns the paths, relative to `root`, of the ELF files for another machine than `expected`."""
    files = (Path(folder, name) for folder, _, names in os.walk(root) for name in names)
    paths = sorted(str(file.relative_to(root)) for file in files if not file.is_symlink() and file.is_file())
    checked = (path for path in paths if not path.startswith(FIRMWARE))
    return [path for path in checked if elf_machine(root / path) not in (None, BPF_MACHINE, expected)]


def main() -> int:
    root = Path(sys.argv[2])
    if not root.is_dir():
        sys.exit(f"{root} is not a directory")
    found = foreign_binaries(root, int(sys.argv[1]))
    for path in found:
        print(f"  /{path}", file=sys.stderr)
    return 1 if found else 0


if __name__ == "__main__":
    sys.exit(main())
