"""Reads and validates an extension's recipe.toml."""

import difflib
import re
import tomllib
from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from tools import BuildError

MAX_RECIPE_BYTES = 256 << 10

Check = Callable[[Any], bool]


def text(pattern: str) -> Check:
    return lambda value: isinstance(value, str) and re.fullmatch(pattern, value) is not None


def list_of(item: Check) -> Check:
    return lambda value: isinstance(value, list) and all(map(item, value))


def table_of(key: Check, item: Check) -> Check:
    return lambda value: isinstance(value, dict) and all(map(key, value)) and all(map(item, value.values()))


LINE = text(r"[^\x00-\x1f]{1,500}")
NAME = text(r"[a-z0-9]([a-z0-9-]{0,38}[a-z0-9])?")
PACKAGE = text(r"[a-z0-9][a-z0-9+.-]+")
# A path or pattern without a leading slash, a dot segment or a control character.
RELATIVE = text(r"(?!/)(?!(.*/)?\.\.?(/|$))[^\x00-\x1f]{1,500}")
USR_PATH = text(r"usr/(?!(.*/)?\.\.?(/|$))[^\x00-\x1f]{1,500}")


def is_command(value: Any) -> bool:
    return list_of(LINE)(value) and bool(value) and value[0].startswith("/usr/")


def is_handler(value: Any) -> bool:
    if not isinstance(value, dict) or not value.keys() <= {"runtime-type", "options"}:
        return False
    is_scalar = table_of(LINE, lambda option: isinstance(option, str | int | bool))
    return LINE(value.get("runtime-type")) and is_scalar(value.get("options", {}))


PACKAGES = (list_of(PACKAGE), 'a list of Debian package names, such as ["lvm2"]')
FIELDS: dict[str, tuple[Check, str]] = {
    "name": (NAME, "up to 40 lower-case letters, digits and hyphens"),
    "version": (text(r"[A-Za-z0-9]([A-Za-z0-9._-]{0,61}[A-Za-z0-9])?"), 'a Kubernetes label value, such as "1.2.0"'),
    "packages": PACKAGES,
    "apt-sources": (RELATIVE, "the name of a deb822 file beside the recipe"),
    "take": (table_of(PACKAGE, list_of(USR_PATH)), 'a table such as {udev = ["usr/lib/udev/rules.d/60-drm.rules"]}'),
    "etc": (list_of(RELATIVE), 'a list of patterns below /etc, such as ["lvm/*.conf"]'),
    "exclude": (list_of(USR_PATH), 'a list of patterns, such as ["usr/sbin/fsadm"]'),
    "move": (table_of(USR_PATH, USR_PATH), 'a table of directories, such as {"usr/lib/tool" = "usr/bin"}'),
    "kernel-modules": (list_of(RELATIVE), 'a list of patterns, such as ["drivers/gpu/drm/xe/xe"]'),
    "firmware": PACKAGES,
    "dkms": PACKAGES,
    "dkms-patches": (
        table_of(text(r"[a-z0-9][a-z0-9+.-]+=[\w.+~:-]+"), list_of(RELATIVE)),
        'a table of patch files beside the recipe, such as {"zfs-dkms=2.3.9-1" = ["fix.patch"]}',
    ),
    "build-packages": PACKAGES,
    "script": (RELATIVE, "the name of an executable file beside the recipe"),
    "load-modules": (list_of(text(r"\w[\w-]{0,63}")), 'a list of module names, such as ["zfs"]'),
    "start-units": (list_of(text(r"\w[\w@.-]{0,99}\.(service|socket|target|timer)")), "a list of full unit names"),
    "checks": (table_of(NAME, is_command), 'a table such as {pools = ["/usr/sbin/zpool", "list"]}'),
    "runtime-handlers": (table_of(NAME, is_handler), "a table of handlers, each with runtime-type and options"),
}


@dataclass
class Recipe:
    folder: Path
    name: str
    version: str = ""
    packages: list[str] = field(default_factory=list)
    apt_sources: str = ""
    take: dict[str, list[str]] = field(default_factory=dict)
    etc: list[str] = field(default_factory=list)
    exclude: list[str] = field(default_factory=list)
    move: dict[str, str] = field(default_factory=dict)
    kernel_modules: list[str] = field(default_factory=list)
    firmware: list[str] = field(default_factory=list)
    dkms: list[str] = field(default_factory=list)
    dkms_patches: dict[str, list[str]] = field(default_factory=dict)
    build_packages: list[str] = field(default_factory=list)
    script: str = ""
    load_modules: list[str] = field(default_factory=list)
    start_units: list[str] = field(default_factory=list)
    checks: dict[str, list[str]] = field(default_factory=dict)
    runtime_handlers: dict[str, dict[str, Any]] = field(default_factory=dict)


def read_recipe(path: Path) -> Recipe:
    """Reads a recipe.toml, or the one in a directory. Reports all invalid fields together."""
    path = path / "recipe.toml" if path.is_dir() else path
    if not path.is_file():
        raise BuildError(f"{path}: no such file; name a directory with a recipe.toml, or one in image/extensions")
    if path.stat().st_size > MAX_RECIPE_BYTES:
        raise BuildError(f"{path}: a recipe must not be larger than {MAX_RECIPE_BYTES >> 10} KiB")
    try:
        source = path.read_text(encoding="utf-8-sig")
        values = tomllib.loads(source)
    except UnicodeDecodeError as error:
        raise BuildError(f"{path}: the file is not UTF-8; save it as UTF-8") from error
    except (tomllib.TOMLDecodeError, RecursionError) as error:
        raise BuildError(f"{path}: invalid TOML: {error}") from error
    problems = [] if "name" in values else [f'{path}: the field name is missing; add name = "my-extension"']
    for key, value in values.items():
        if problem := describe_problem(path.parent, key, value):
            found = re.search(rf"^[ \t\[]*{re.escape(key)}\b", source, re.MULTILINE)
            line = source.count("\n", 0, found.start()) + 1 if found else 1
            problems.append(f"{path}:{line}: {problem}")
    if problems:
        raise BuildError("\n".join(problems))
    return Recipe(path.parent.resolve(), **{key.replace("-", "_"): value for key, value in values.items()})


def named_files(key: str, value: Any) -> list[str]:
    """Returns the files beside the recipe that a valid field refers to."""
    if key == "dkms-patches":
        return [name for names in value.values() for name in names]
    return [value] if key in ("apt-sources", "script") else []


def describe_problem(folder: Path, key: str, value: Any) -> str | None:
    if key not in FIELDS:
        similar = difflib.get_close_matches(key, FIELDS, 1)
        hint = f"did you mean {similar[0]}?" if similar else f"the fields are {', '.join(FIELDS)}"
        return f"unknown field {key}; {hint}"
    is_valid, expected = FIELDS[key]
    if not is_valid(value) or not all((folder / name).is_file() for name in named_files(key, value)):
        return f"{key} must be {expected}"
    if key == "runtime-handlers" and "runc" in value:
        return "the runtime handler runc belongs to the OS image; choose another name"
    return None
