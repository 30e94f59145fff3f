"""Downloads and unpacks Debian packages. No maintainer script runs."""

import re
import shutil
from dataclasses import dataclass
from email import message_from_string
from email.message import Message
from pathlib import Path

from kit import Kit
from tools import BuildError, files_below, log, run


@dataclass
class Package:
    file: Path
    control: Message
    root: Path
    # The unpacked files, by the path that they have on a machine.
    files: dict[str, Path]

    @property
    def name(self) -> str:
        return str(self.control["Package"])


def merged_path(path: str) -> str:
    """Resolves /bin, /sbin, /lib and /lib64, which are links into /usr."""
    return re.sub(r"^(bin|sbin|lib|lib64)/", r"usr/\1/", path.lstrip("/"))


def unpack(file: Path, work: Path) -> Package:
    root = work / "packages" / file.stem
    if not root.exists():
        root.parent.mkdir(exist_ok=True)
        run("dpkg-deb", "--extract", file, root)
    control = message_from_string(run("dpkg-deb", "--field", file))
    return Package(file, control, root, {merged_path(path): root / path for path in files_below(root)})


class Apt:
    """An apt configuration of its own, in which the OS image's packages count as installed."""

    def __init__(self, sources: str, kit: Kit, cache: Path, work: Path) -> None:
        self.work, self.archives = work, cache / "apt/archives"
        self.sources = work / "apt-sources"
        self.sources.mkdir()
        (self.sources / "extension.sources").write_text(sources)
        for folder in (self.archives, cache / "apt/lists"):
            (folder / "partial").mkdir(parents=True, exist_ok=True)
        settings = {
            "Dir::Etc::SourceParts": self.sources,
            "Dir::Etc::SourceList": "/dev/null",
            "Dir::State::Lists": cache / "apt/lists",
            "Dir::State::Status": kit.folder / "status",
            "Dir::State::extended_states": work / "extended-states",
            "Dir::Cache": cache / "apt",
            "APT::Architecture": kit.architecture["debian"],
            "APT::Architectures": kit.architecture["debian"],
            "APT::Install-Recommends": "false",
            "APT::Sandbox::User": "root",
        }
        self.options = [f"--option={name}={value}" for name, value in settings.items()]
        self.is_updated = False

    def apt_get(self, *arguments: str, cwd: Path | None = None) -> str:
        if not self.is_updated:
            run("apt-get", *self.options, "update", "--error-on=any")
            self.is_updated = True
        return run("apt-get", *self.options, *arguments, cwd=cwd)

    def download(self, names: list[str]) -> dict[str, Package]:
        """Returns these packages by name. A name may have a version, as NAME=VERSION."""
        if not names:
            return {}
        self.apt_get("download", *names, cwd=self.archives)
        # --print-uris lists only the files that the current directory does not have.
        listed = self.apt_get("download", "--print-uris", *names, cwd=self.sources)
        packages = [unpack(self.archives / line.split()[1], self.work) for line in listed.splitlines()]
        return {package.name: package for package in packages}

    def download_with_dependencies(self, names: list[str]) -> dict[str, Package]:
        """Returns these packages, and those of their dependencies that the image does not have."""
        if not names:
            return {}
        log(f"downloading {', '.join(names)}")
        plan = self.apt_get("install", "--simulate", "--no-upgrade", *names)
        check_image_is_unchanged(plan)
        new = re.findall(r"^Inst (\S+) \((\S+)", plan, re.MULTILINE)
        others = set(names) - {name for name, _ in new}
        return self.download([f"{name}={version}" for name, version in new] + sorted(others))

    def copy_sources(self, tree: Path) -> None:
        """Gives mkosi the same sources."""
        folder = tree / "etc/apt/sources.list.d"
        folder.mkdir(parents=True)
        shutil.copy(self.sources / "extension.sources", folder / "mkosi.sources")


def check_image_is_unchanged(plan: str) -> None:
    """Refuses an apt plan that upgrades or removes a package of the image."""
    changed = re.findall(r"^(?:Inst|Remv) (\S+) \[", plan, re.MULTILINE)
    if changed:
        raise BuildError(
            f"the recipe's packages need other versions of these packages than the OS image has: {', '.join(changed)}; "
            "use the kit of a newer release, or add a Debian snapshot of the release's date with apt-sources"
        )
