"""Adds kernel modules with their dependencies and firmware, and signs out-of-tree modules."""

import lzma
import os
import re
import struct
import tempfile
from fnmatch import fnmatchcase
from pathlib import Path

from packages import Package
from tools import BuildError, log, run
from tree import Tree

FIRMWARE = "usr/lib/firmware"
SIGNATURE_MARKER = b"~Module signature appended~\n"
PKEY_ID_PKCS7 = 2


def module_name(path: str) -> str:
    return re.sub(r"\.ko(\.xz)?$", "", os.path.basename(path)).replace("-", "_")


def module_field(file: Path, name: str) -> list[str]:
    return run("modinfo", "--field", name, file).splitlines()


def own_modules(tree: Tree) -> list[str]:
    return [path for path in tree.paths() if path.startswith("usr/lib/modules/") and path.endswith(".ko")]


def available_modules(tree: Tree) -> set[str]:
    """Returns the names of the modules of the extension and of the image."""
    return {module_name(path) for path in [*tree.paths(), *tree.kit.files] if path.endswith(".ko")}


def add_in_tree_modules(tree: Tree, kernel: Package, patterns: list[str]) -> None:
    """Adds the matching modules of Debian's kernel, and those that any module of the extension depends on."""
    prefix = f"usr/lib/modules/{tree.kit.kernel}/kernel/"
    in_kernel = {module_name(path): path for path in kernel.files if path.startswith(prefix)}
    wanted = []
    for pattern in patterns:
        found = [name for name, path in in_kernel.items() if fnmatchcase(path, f"{prefix}{pattern}.ko*")]
        if not found:
            raise BuildError(f"kernel-modules: kernel {tree.kit.kernel} has no module that matches {pattern}")
        wanted += found
    present = available_modules(tree)
    for path in own_modules(tree):
        wanted += dependencies(tree.root / path, in_kernel)
    while wanted:
        name = wanted.pop()
        if name in present:
            continue
        if name not in in_kernel:
            raise BuildError(f"a kernel module depends on the module {name}, which kernel {tree.kit.kernel} lacks")
        # The file system compresses the module. Debian's signature is inside the compressed file.
        target = tree.prepare(in_kernel[name].removesuffix(".xz"))
        content = kernel.files[in_kernel[name]].read_bytes()
        target.write_bytes(lzma.decompress(content) if in_kernel[name].endswith(".xz") else content)
        tree.origins[kernel.name] = kernel
        present.add(name)
        wanted += dependencies(target, in_kernel)


def dependencies(file: Path, in_kernel: dict[str, str]) -> list[str]:
    required = re.findall(r"[\w-]+", ",".join(module_field(file, "depends")))
    optional = [module_name(word) for line in module_field(file, "softdep") for word in line.split()]
    return [module_name(name) for name in required] + [name for name in optional if name in in_kernel]


def add_firmware(tree: Tree, packages: list[Package]) -> None:
    """Takes the firmware files that the extension's modules name. Links are followed later."""
    names = {name for path in own_modules(tree) for name in module_field(tree.root / path, "firmware")}
    patterns = [f"{FIRMWARE}/{name}" for name in names if "*" in name]
    for package in packages:
        for path, file in package.files.items():
            if path.removeprefix(f"{FIRMWARE}/") in names or any(fnmatchcase(path, one) for one in patterns):
                tree.add(path, file, package)
        if package.name not in tree.origins:
            raise BuildError(f"firmware: no module of the extension uses a file of {package.name}")


def check_kernel_version(tree: Tree) -> None:
    for path in tree.paths():
        if not path.startswith("usr/lib/modules/"):
            continue
        if not path.startswith(f"usr/lib/modules/{tree.kit.kernel}/") or not path.endswith(".ko"):
            raise BuildError(f"/{path}: /usr/lib/modules may only get uncompressed modules for {tree.kit.kernel}")
        built_for = " ".join(module_field(tree.root / path, "vermagic")).split(" ")[0]
        if built_for != tree.kit.kernel:
            raise BuildError(f"/{path} is built for kernel {built_for}, but the OS image has {tree.kit.kernel}")


def sign_modules(files: list[Path], key: Path, certificate: Path) -> None:
    """Appends a signature in the format of the kernel's scripts/sign-file."""
    log(f"signing {len(files)} kernel modules")
    for file in files:
        with tempfile.NamedTemporaryFile() as output:
            options = ["-binary", "-noattr", "-nocerts", "-nosmimecap", "-md", "sha256", "-outform", "DER"]
            run(
                "openssl",
                "cms",
                "-sign",
                *options,
                "-in",
                file,
                "-inkey",
                key,
                "-signer",
                certificate,
                "-out",
                output.name,
            )
            signature = output.read()
        with file.open("ab") as module:
            module.write(signature + struct.pack(">2xB5xI", PKEY_ID_PKCS7, len(signature)) + SIGNATURE_MARKER)
