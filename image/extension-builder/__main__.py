"""Builds a system extension from a recipe and a kit. Run it through image/extension.sh."""

import argparse
import fcntl
import hashlib
import shutil
import ssl
import sys
import tempfile
from pathlib import Path

import assemble
import modules
import seal
from bill import write_sbom
from kit import read_kit
from packages import Apt
from recipe import Recipe, read_recipe
from tools import BuildError, log, run
from tree import Tree


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__)
    for name in ("recipe", "kit", "output"):
        parser.add_argument(name, type=Path)
    for name in ("--cache", "--key", "--key-list", "--module-key", "--module-certificate"):
        parser.add_argument(name, type=lambda text: Path(text).resolve())
    parser.add_argument("--apt-sources", required=True)
    return parser.parse_args()


def sign_out_of_tree_modules(files: list[Path], arguments: argparse.Namespace) -> str | None:
    """Returns the manifest's moduleSigner: the SHA-256 of the signing certificate."""
    if not files:
        return None
    if not arguments.module_key:
        log("warning: SECUREBOOT_KEY is not set, so machines with Secure Boot refuse this extension's modules")
        return ""
    modules.sign_modules(files, arguments.module_key, arguments.module_certificate)
    certificate = run("openssl", "x509", "-in", arguments.module_certificate)
    return hashlib.sha256(ssl.PEM_cert_to_DER_cert(certificate)).hexdigest()


def build(recipe: Recipe, arguments: argparse.Namespace, work: Path) -> Path:
    cache = arguments.cache
    kit = read_kit(arguments.kit, cache)
    extra_sources = (recipe.folder / recipe.apt_sources).read_text() if recipe.apt_sources else ""
    apt = Apt(f"{arguments.apt_sources}\n\n{extra_sources}", kit, cache, work)
    tree = Tree(work / "root", kit)

    packages = apt.download_with_dependencies(recipe.packages)
    packages |= apt.download([name for name in [*recipe.take, *recipe.firmware] if name not in packages])
    if virtual := {*recipe.packages, *recipe.take, *recipe.firmware} - packages.keys():
        raise BuildError(f"these are virtual packages; name the real ones: {', '.join(sorted(virtual))}")
    assemble.add_packages(recipe, tree, packages)
    built_programs = assemble.run_script(recipe, tree, cache)
    tree.add_folder(recipe.folder / "files")
    out_of_tree = assemble.add_modules(recipe, tree, apt, cache)
    modules.add_firmware(tree, [packages[name] for name in recipe.firmware])
    tree.check_architecture()
    tree.add_needed_files(list(packages.values()))
    assemble.check_activation(recipe, tree)
    module_signer = sign_out_of_tree_modules(out_of_tree, arguments)

    recipe.version = recipe.version or assemble.default_version(recipe, tree)
    assemble.add_generated_files(recipe, tree)
    write_sbom(recipe, tree, built_programs, cache, work / "sbom.json")
    image = seal.build_image(tree, work / "image")
    (work / "manifest.json").write_bytes(seal.create_manifest(recipe, tree, image, module_signer))
    arguments.output.mkdir(parents=True, exist_ok=True)
    output: Path = arguments.output.resolve() / f"{recipe.name}.extension"
    seal.sign_and_pack(work, arguments.key, arguments.key_list, output)
    shutil.copy(work / "sbom.json", output.with_suffix(".cdx.json"))
    log(f"built {recipe.name} {recipe.version} for level {kit.level}: {output.stat().st_size / 1e6:.1f} MB")
    return output


def main() -> int:
    arguments = parse_arguments()
    try:
        recipe = read_recipe(arguments.recipe)
        arguments.cache.mkdir(parents=True, exist_ok=True)
        with (arguments.cache / "lock").open("w") as lock:
            try:
                fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
            except BlockingIOError:
                log("waiting for another extension build to finish")
                fcntl.flock(lock, fcntl.LOCK_EX)
            with tempfile.TemporaryDirectory(dir=arguments.cache, prefix=".build.") as work:
                print(build(recipe, arguments, Path(work)))
    except (BuildError, OSError) as error:
        log(str(error))
        return 1
    return 0


if __name__ == "__main__":
    sys.exit(main())
