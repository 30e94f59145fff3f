"""Writes an extension's SBOM, with the same code as the image's SBOM in dist/sbom."""

import json
import os
from importlib import import_module
from pathlib import Path

from recipe import Recipe
from tools import run
from tree import Tree


def write_sbom(recipe: Recipe, tree: Tree, built_programs: list[Path], cache: Path, output: Path) -> None:
    """Lists the packages that files came from, and the Go modules in `built_programs`.

    The license texts are added to the extension, because it is distributed on its own.
    """
    component, cyclonedx, debian, golang = map(import_module, ("component", "cyclonedx", "debian", "golang"))
    components = []
    for package in tree.origins.values():
        # A package may link its documentation folder to another package's, which is not unpacked here.
        notice = package.files.get(f"usr/share/doc/{package.name}/copyright")
        has_notice = notice is not None and notice.is_file()
        entry = debian.component(package.control, notice if has_notice else Path("/dev/null"), "debian-13")
        entry.texts = entry.texts if has_notice else []
        components.append(entry)
    if go_programs := [program for program in built_programs if golang.is_go(program)]:
        # An older Go refuses to download a module that needs the program's compiler.
        os.environ["GOTOOLCHAIN"] = run("go", "version", go_programs[0]).split()[-1]
        modules = golang.modules(go_programs, cache / "licenses")
        component.recognize(modules)
        components += modules
    for entry in components:
        folder = f"usr/share/licenses/{recipe.name}/{entry.name.replace('/', '+')}"
        for text in entry.texts:
            tree.prepare(f"{folder}/{text.name}").write_bytes(text.read_bytes())
    entries = [entry.as_cyclonedx() for entry in components]
    document = cyclonedx.document(f"machined-extension-{recipe.name}", recipe.version, entries)
    # The license of the whole is that of its parts.
    del document["metadata"]["component"]["licenses"]
    output.write_text(json.dumps(document, indent=1) + "\n")
