"""Reads a kit, which describes the OS image that an extension is built for."""

import re
from dataclasses import dataclass
from functools import cached_property
from pathlib import Path

from architectures import facts_of
from tools import BuildError, cached, run, sha256


@dataclass
class Kit:
    folder: Path
    level: str
    kernel: str
    # The image's files and directories, and the targets of its symbolic links. No path has a leading slash.
    files: set[str]
    directories: set[str]
    links: dict[str, str]
    # The SHA-256 of each file that comes from Debian.
    digests: dict[str, str]

    @cached_property
    def architecture(self) -> dict[str, str]:
        """The facts of the image's CPU architecture. Kits from before arm64 support name none."""
        file = self.folder / "architecture"
        return facts_of(file.read_text().strip() if file.exists() else "x86-64")

    def packages(self, prefix: str) -> list[Path]:
        return sorted(self.folder.glob(f"{prefix}*.deb"))

    def has(self, path: str) -> bool:
        return path in self.files or path in self.links or path in self.directories


def read_kit(path: Path, cache: Path) -> Kit:
    """Reads a kit directory or a kit's tar file."""
    folder = path.resolve()
    if folder.is_file():
        archive = folder
        folder = cached(cache, "kit", [sha256(archive)], lambda output: run("tar", "-C", output, "-xf", archive))
    if not all((folder / name).is_file() for name in ("level", "files", "digests", "status")):
        raise BuildError(f"{path} is not a kit; use the file machined-VERSION-kit.tar of the release that you run")
    entries = [line.split("\t") for line in (folder / "files").read_text().splitlines()]
    directories = {name for kind, name, _ in entries if kind == "d"}
    kernels = [found[1] for name in directories if (found := re.fullmatch(r"usr/lib/modules/([^/]+)", name))]
    # sha256sum escapes a name with a backslash, and then starts the line with a backslash.
    digests = [line.split("  ", 1) for line in (folder / "digests").read_text().splitlines()]
    return Kit(
        folder,
        level=(folder / "level").read_text().strip(),
        kernel=kernels[0],
        files={name for kind, name, _ in entries if kind == "f"},
        directories=directories,
        links={name: target for kind, name, target in entries if kind == "l"},
        digests={name.replace("\\\\", "\\"): digest.lstrip("\\") for digest, name in digests},
    )
