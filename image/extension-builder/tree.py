"""The files of an extension, and the checks that they work on top of the OS image."""

import os
import re
import shutil
from collections.abc import Iterable
from fnmatch import fnmatchcase
from pathlib import Path

from foreign_binaries import foreign_binaries
from kit import Kit
from packages import Package, merged_path
from tools import BuildError, files_below, run, sha256

FACTORY_ETC = "usr/share/factory/etc"
MAX_LINK_DEPTH = 40

# Files that are never taken from a package. Only the manifest starts units, and a machine has no logins.
UNUSED = [
    *(f"usr/share/{name}/*" for name in ("bash-completion", "bug", "doc", "doc-base", "fish", "info", "zsh")),
    *(f"usr/share/{name}/*" for name in ("initramfs-tools", "lintian", "locale", "man", "metainfo")),
    *(f"usr/lib/systemd/{name}/*" for name in ("system-generators", "system-preset", "system/*.wants", "user")),
    "usr/include/*",
    "usr/lib/dracut/*",
    "usr/lib/modules-load.d/*",
    "usr/src/*",
]


def matches(path: str, patterns: Iterable[str]) -> bool:
    return any(fnmatchcase(path, pattern) for pattern in patterns)


def fingerprint(file: Path) -> str:
    return f"-> {os.readlink(file)}" if file.is_symlink() else sha256(file)


class Tree:
    """A directory with the files that the OS image lacks."""

    def __init__(self, root: Path, kit: Kit) -> None:
        self.root, self.kit = root, kit
        (root / "usr").mkdir(parents=True)
        # The packages that files came from, by name.
        self.origins: dict[str, Package] = {}

    def paths(self) -> list[str]:
        return sorted(files_below(self.root))

    def add(self, path: str, source: Path, origin: Package | None = None) -> None:
        """Copies a file, unless the image has the same file. Fails if the image has another file there."""
        in_image = f"-> {self.kit.links[path]}" if path in self.kit.links else self.kit.digests.get(path)
        if in_image == fingerprint(source):
            return
        target = self.prepare(path)
        shutil.copy(source, target, follow_symlinks=False)
        if not target.is_symlink():
            target.chmod(0o755 if source.stat().st_mode & 0o100 else 0o644)
        if origin:
            self.origins[origin.name] = origin

    def prepare(self, path: str) -> Path:
        """Returns the place for a new file. An earlier file of this extension at that path is removed."""
        parents = [str(parent) for parent in Path(path).parents]
        if not path.startswith("usr/"):
            raise BuildError(f"/{path}: an extension can only have files below /usr and /etc")
        if self.kit.has(path) or any(parent in self.kit.files or parent in self.kit.links for parent in parents):
            raise BuildError(
                f"/{path} would replace a file of the OS image; add it to exclude, or give it another name"
            )
        if any((self.root / parent).is_symlink() for parent in parents):
            raise BuildError(f"/{path} is below a symbolic link; use the link's target instead")
        target = self.root / path
        target.parent.mkdir(parents=True, exist_ok=True)
        target.unlink(missing_ok=True)
        return target

    def add_folder(self, folder: Path) -> None:
        """Adds a recipe's own files. Those in etc become defaults, which are copied to /etc at boot."""
        for path in files_below(folder):
            self.add(re.sub("^etc/", f"{FACTORY_ETC}/", merged_path(path)), folder / path)

    def resolve(self, path: str) -> tuple[str, bool]:
        """Follows the links in a path on the merged tree. Returns the final path and whether it exists."""
        for _ in range(MAX_LINK_DEPTH):
            path = merged_path(os.path.normpath(f"/{path}"))
            parts = path.split("/")
            for count in range(1, len(parts) + 1):
                prefix = "/".join(parts[:count])
                own = self.root / prefix
                if target := os.readlink(own) if own.is_symlink() else self.kit.links.get(prefix):
                    path = os.path.join(os.path.dirname(prefix), target, *parts[count:])
                    break
            else:
                return path, self.kit.has(path) or (self.root / path).exists()
        raise BuildError(f"/{path} is part of a loop of symbolic links")

    def exists(self, path: str) -> bool:
        return self.resolve(path)[1]

    def check_architecture(self) -> None:
        """Fails if a program or library is built for another CPU architecture than the image."""
        name, machine = self.kit.architecture["name"], int(self.kit.architecture["elf_machine"])
        if foreign := foreign_binaries(self.root, machine):
            hint = f"these files are not built for {name}; a recipe's script must compile with $CC or $GOARCH:"
            raise BuildError("\n  ".join([hint, *(f"/{path}" for path in foreign)]))

    def add_needed_files(self, pool: list[Package]) -> None:
        """Takes the libraries and link targets that are missing from `pool`, and fails if anything stays missing."""
        available = {path: package for package in pool for path in package.files}
        checked: set[str] = set()
        problems = []
        while unchecked := sorted(set(self.paths()) - checked):
            checked.update(unchecked)
            for path in unchecked:
                for label, candidates in self.requirements(path):
                    resolved = [self.resolve(candidate) for candidate in candidates]
                    if any(exists for _, exists in resolved):
                        continue
                    # An interpreter alone would lack its own modules.
                    found = [name for name, _ in resolved if name in available and "interpreter" not in label]
                    if found:
                        self.add(found[0], available[found[0]].files[found[0]], available[found[0]])
                    else:
                        problems.append(f"/{path} needs {label}")
        if problems:
            hint = "neither the OS image nor the extension has these files; add their packages, or exclude the users:"
            raise BuildError("\n  ".join([hint, *problems]))

    def requirements(self, path: str) -> list[tuple[str, list[str]]]:
        """Describes each file that `path` needs, with the places where that file may be."""
        file = self.root / path
        if file.is_symlink():
            target, _ = self.resolve(path)
            return [(f"its target /{target}", [target])] if target.startswith("usr/") else []
        with file.open("rb") as opened:
            start = opened.readline(256)
        if start.startswith(b"#!") and os.access(file, os.X_OK):
            program, *arguments = start[2:].decode(errors="replace").split() or [""]
            names = [argument for argument in arguments if not argument.startswith("-")]
            if program.endswith("/env") and names:
                return [(f"the interpreter {names[0]}", [f"usr/bin/{names[0]}", f"usr/sbin/{names[0]}"])]
            return [(f"the interpreter {program}", [program])]
        if not start.startswith(b"\x7fELF") or path.startswith(("usr/lib/firmware/", "usr/lib/modules/")):
            return []
        dynamic = run("readelf", "--dynamic", "--wide", file)
        search = ":".join(re.findall(r"\(R(?:UN)?PATH\).*\[(.*)\]", dynamic)).replace("$ORIGIN", os.path.dirname(path))
        folders = [*filter(None, search.split(":")), f"usr/lib/{self.kit.architecture['triplet']}", "usr/lib"]
        libraries = re.findall(r"\(NEEDED\).*\[(.*)\]", dynamic)
        return [(f"the library {name}", [f"{folder}/{name}" for folder in folders]) for name in libraries]
