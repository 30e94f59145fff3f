"""Collects the files that a recipe names."""

import re
import subprocess
from pathlib import Path

import dkms
import modules
from packages import Apt, Package, unpack
from recipe import Recipe
from tools import BuildError, cached, files_below, log
from tree import FACTORY_ETC, UNUSED, Tree, fingerprint, matches


def add_packages(recipe: Recipe, tree: Tree, packages: dict[str, Package]) -> None:
    unmatched = {*recipe.etc, *(pattern for patterns in recipe.take.values() for pattern in patterns)}
    for name in dict.fromkeys([*recipe.packages, *recipe.take]):
        for path, file in packages[name].files.items():
            if path.startswith("etc/"):
                patterns = [one for one in recipe.etc if matches(path.removeprefix("etc/"), [one])]
                is_wanted, path = bool(patterns), f"{FACTORY_ETC}/{path.removeprefix('etc/')}"
            else:
                patterns = [one for one in recipe.take.get(name, []) if matches(path, [one])]
                is_whole = name in recipe.packages and path.startswith("usr/") and not matches(path, UNUSED)
                is_wanted = bool(patterns) or is_whole
            unmatched -= set(patterns)
            if is_wanted and not matches(path, recipe.exclude):
                tree.add(moved(path, recipe.move), file, packages[name])
    if unmatched:
        raise BuildError(f"no file of the recipe's packages matches {', '.join(sorted(unmatched))}")


def moved(path: str, moves: dict[str, str]) -> str:
    source = next((source for source in moves if Path(path).is_relative_to(source)), None)
    return str(moves[source] / Path(path).relative_to(source)) if source else path


def run_script(recipe: Recipe, tree: Tree, cache: Path) -> list[Path]:
    """Adds the files that the recipe's script builds, and returns them. They are cached until the recipe changes."""
    if not recipe.script:
        return []

    def build(output: Path) -> None:
        log(f"running {recipe.script}")
        command = [recipe.folder / recipe.script, output]
        if code := subprocess.run(command, cwd=recipe.folder, stdin=subprocess.DEVNULL, check=False).returncode:
            raise BuildError(f"{recipe.script} failed with exit code {code}")

    inputs = sorted(f"{path} {fingerprint(recipe.folder / path)}" for path in files_below(recipe.folder))
    output = cached(cache, f"scripts/{recipe.name}", inputs, build)
    tree.add_folder(output)
    return [output / path for path in files_below(output) if not (output / path).is_symlink()]


def add_modules(recipe: Recipe, tree: Tree, apt: Apt, cache: Path) -> list[Path]:
    """Adds all kernel modules, and returns those that are not from Debian's kernel."""
    sources = {f"{one.name}={one.control['Version']}": one for one in apt.download(recipe.dkms).values()}
    for unused in sorted(recipe.dkms_patches.keys() - sources.keys()):
        log(f"warning: not applying the patches for {unused}, because the build uses {', '.join(sources) or 'no DKMS'}")
    for key, package in sources.items():
        patches = [recipe.folder / name for name in recipe.dkms_patches.get(key, [])]
        for module in dkms.build_modules(package, patches, recipe.build_packages, tree.kit, apt, cache):
            tree.add(f"usr/lib/modules/{tree.kit.kernel}/updates/dkms/{module.name}", module, package)
    out_of_tree = [tree.root / path for path in modules.own_modules(tree)]
    if out_of_tree or recipe.kernel_modules:
        kernel = unpack(tree.kit.packages("linux-image")[0], apt.work)
        modules.add_in_tree_modules(tree, kernel, recipe.kernel_modules)
    modules.check_kernel_version(tree)
    return out_of_tree


def default_version(recipe: Recipe, tree: Tree) -> str:
    """Returns the version of the recipe's first package or of the kernel, as a Kubernetes label value."""
    names = [name for name in recipe.dkms + recipe.packages if name in tree.origins]
    version = str(tree.origins[names[0]].control["Version"]) if names else tree.kit.kernel.split("+")[0]
    return re.sub(r"[^A-Za-z0-9._-]", "_", version.split(":")[-1])[:63].strip("._-")


def add_generated_files(recipe: Recipe, tree: Tree) -> None:
    release = (
        f"ID=machined\nSYSEXT_LEVEL={tree.kit.level}\nSYSEXT_ID={recipe.name}\nSYSEXT_VERSION_ID={recipe.version}\n"
    )
    tree.prepare(f"usr/lib/extension-release.d/extension-release.{recipe.name}").write_text(release)
    defaults = [path.removeprefix("usr/share/factory") for path in tree.paths() if path.startswith(f"{FACTORY_ETC}/")]
    if unusual := [path for path in defaults if not re.fullmatch(r"[\w/.@+-]+", path)]:
        raise BuildError(f"{unusual[0]}: a file in /etc may have only letters, digits and ._@+- in its name")
    if defaults:
        lines = "".join(f"C {path}\n" for path in defaults)
        tree.prepare(f"usr/lib/tmpfiles.d/extension-{recipe.name}.conf").write_text(lines)


def check_activation(recipe: Recipe, tree: Tree) -> None:
    """Checks that the merged tree has everything that the machine is told to load, start or run."""
    present = modules.available_modules(tree)
    missing = [f"load-modules: {name}" for name in recipe.load_modules if modules.module_name(name) not in present]
    for unit in recipe.start_units:
        if not tree.exists(f"usr/lib/systemd/system/{re.sub(r'@[^.]*', '@', unit)}"):
            missing.append(f"start-units: {unit}")
    missing += [f"checks: {command[0]}" for command in recipe.checks.values() if not tree.exists(command[0])]
    if missing:
        raise BuildError("\n  ".join(["neither the OS image nor the extension has:", *missing]))
