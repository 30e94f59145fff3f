"""Compiles a DKMS package's modules in a Debian 13 tree, against the kit's kernel headers."""

import lzma
import os
import platform
import re
import subprocess
import time
from pathlib import Path

from kit import Kit
from modules import module_field
from packages import Apt, Package
from tools import BuildError, cached, log, run, sha256

BUILD_PACKAGES = ["bc", "binutils", "dkms", "file", "g++", "gawk", "gcc", "kmod", "libc6-dev", "make", "perl"]
TIMEOUT_SECONDS = 4 * 3600


def build_modules(
    package: Package, patches: list[Path], build_packages: list[str], kit: Kit, apt: Apt, cache: Path
) -> list[Path]:
    """Returns the unsigned modules. They are compiled once for each kernel, package version and set of patches."""
    if platform.machine() != kit.architecture["uname"]:
        name = kit.architecture["name"]
        raise BuildError(f"dkms: cannot cross-compile kernel modules; build this extension on an {name} host")
    headers = kit.packages("linux-headers") + kit.packages("linux-kbuild")

    def build(output: Path) -> None:
        root = create_tree(output.parent, headers, build_packages, apt, cache)
        for file in [*headers, package.file]:
            unpack_over(file, root)
        name, version = module_source(package)
        apply_patches(patches, root / f"usr/src/{name}-{version}")
        compile_package(package, kit.kernel, root)
        for module in root.glob(f"var/lib/dkms/*/*/{kit.kernel}/*/module/*.ko*"):
            # Debian renames some modules, and maps the names back in /etc. Use the name that the kernel knows.
            target, content = output / f"{module_field(module, 'name')[0]}.ko", module.read_bytes()
            target.write_bytes(lzma.decompress(content) if module.suffix == ".xz" else content)
            run("strip", "--strip-debug", target)
        if not any(output.iterdir()):
            raise BuildError(f"dkms: {package.name} built no kernel module")

    inputs = [*map(sha256, [package.file, *headers, *patches]), *build_packages]
    return sorted(cached(cache, f"dkms/{package.name}", inputs, build).iterdir())


def create_tree(work: Path, headers: list[Path], build_packages: list[str], apt: Apt, cache: Path) -> Path:
    """Installs the compiler that the kernel was built with, and the other dependencies of the headers."""
    if os.geteuid() != 0:
        raise BuildError("dkms: compiling kernel modules needs root, for chroot")
    log("installing a Debian 13 tree with the compiler")
    depends = ",".join(run("dpkg-deb", "--field", file, "Depends") for file in headers)
    names = {name for name in re.findall(r"(?:^|,)\s*([\w+.-]+)", depends) if not name.startswith("linux-")}
    apt.copy_sources(work / "apt")
    for folder in (work / "empty", work / "workspace", cache / "mkosi"):
        folder.mkdir(exist_ok=True)
    options = {
        "directory": work / "empty",
        "distribution": "debian",
        "release": "trixie",
        "format": "directory",
        "bootable": "no",
        "package-manager-tree": work / "apt",
        "cache-dir": cache / "mkosi",
        "workspace-dir": work / "workspace",
        "output-dir": work,
        "output": "root",
        "package": ",".join(sorted({*names, *BUILD_PACKAGES, *build_packages})),
    }
    run("mkosi", *(f"--{name}={value}" for name, value in options.items()), "build")
    return work / "root"


def unpack_over(file: Path, root: Path) -> None:
    archive = root.parent / "package.tar"
    run("sh", "-c", 'dpkg-deb --fsys-tarfile "$0" >"$1"', file, archive)
    run("tar", "-C", root, "--keep-directory-symlink", "-xf", archive)


def module_source(package: Package) -> tuple[str, str]:
    """Returns the name and version by which DKMS knows the package's source."""
    configs = [found for path in package.files if (found := re.fullmatch(r"usr/src/([^/]+)/dkms\.conf", path))]
    source = re.fullmatch(r"(.+?)-(\d.*)", configs[0][1]) if configs else None
    if source is None:
        raise BuildError(f"dkms: {package.name} has no /usr/src/NAME-VERSION/dkms.conf")
    return source[1], source[2]


def apply_patches(patches: list[Path], source: Path) -> None:
    for patch in patches:
        command = ["patch", "--force", "--fuzz=0", "--strip=1", f"--directory={source}", f"--input={patch}"]
        result = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, text=True, check=False)
        if result.returncode != 0:
            raise BuildError(f"{patch} does not apply to {source.name}:\n{result.stdout}{result.stderr}".strip())


def describe_failure(log_text: str) -> list[str]:
    """Returns the compiler's errors, or else the end of the log. Command lines are cut short."""
    lines = log_text.splitlines()
    errors = [line for line in lines if re.search(r"\berror: |^ERROR: ", line)]
    return [line[:300] for line in errors[:25] or lines[-25:]]


def compile_package(package: Package, kernel: str, root: Path) -> None:
    name, version = module_source(package)
    # dkms would otherwise sign the modules with a key that it generates.
    (root / "etc/dkms/framework.conf").write_text("sign_file=/nonexistent\n")
    mounts = 'mount -t proc proc "$0/proc" && mount --rbind /dev "$0/dev" && exec chroot "$0" "$@"'
    isolated = ["unshare", "--mount", "--net", "--pid", "--fork", "--kill-child", "sh", "-c", mounts, str(root)]
    dkms = ["dkms", "build", "-m", name, "-v", version, "-k", kernel]
    environment = {"PATH": "/usr/sbin:/usr/bin:/sbin:/bin", "LC_ALL": "C", "SOURCE_DATE_EPOCH": "0"}
    # A build takes many minutes, so it reports all files that do not compile.
    environment["MAKEFLAGS"] = "-k"
    started, output = time.monotonic(), root / "dkms.log"
    with (
        output.open("w") as log_file,
        subprocess.Popen(
            isolated + dkms, env=environment, stdin=subprocess.DEVNULL, stdout=log_file, stderr=log_file
        ) as process,
    ):
        while process.returncode is None:
            elapsed = time.monotonic() - started
            log(f"compiling {package.name} for kernel {kernel}: {elapsed / 60:.0f} min")
            try:
                process.wait(timeout=60)
            except subprocess.TimeoutExpired as error:
                if elapsed > TIMEOUT_SECONDS:
                    process.kill()
                    raise BuildError(f"dkms: {package.name} did not compile within four hours") from error
    if process.returncode != 0:
        logs = [output, *root.glob("var/lib/dkms/*/*/build/make.log")]
        lines = [line for file in logs for line in describe_failure(file.read_text(errors="replace"))]
        raise BuildError("\n  ".join([f"dkms: cannot compile {package.name} for kernel {kernel}:", *lines]))
