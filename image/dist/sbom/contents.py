"""What an image is made of, found by looking at each file of its disk and its initrd."""

import re
import sys
from pathlib import Path

import crates
import debian
import golang
from component import run

IMAGE = Path(__file__).resolve().parents[2]
# What a kernel image has in it besides the initrd.
BOOT = ("/boot/vmlinuz-", "/usr/lib/systemd/boot/efi/linux", "/usr/lib/firmware/intel-ucode/", "/usr/lib/firmware/amd-ucode/")


def files(root):
    """With their paths on a machine."""
    return [("/" + str(file.relative_to(root)), file) for file in sorted(root.rglob("*")) if file.is_file() and not file.is_symlink()]


def is_code(file):
    with file.open("rb") as opened:
        return opened.read(4).startswith((b"\x7fELF", b"#!"))


def of_image(image, work, cache):
    base = debian.Installed(image / "base/dpkg", image / "base/dpkg/doc", "debian-13")
    root, initrd = work / "root", work / "initrd"
    root.mkdir()
    initrd.mkdir()
    run("bash", "-ec", '. "$0/lib.sh"; usr_of "$1" "$2"', IMAGE, image, work / "usr.erofs")
    run("fsck.erofs", f"--extract={root}/usr", work / "usr.erofs")
    run("bash", "-o", "pipefail", "-c", 'zstd -dc "$0" | cpio --quiet -id', image / "initrd", cwd=initrd)

    packages = set().union(*map(base.below, BOOT))
    # Some have nothing but links, as the one of init and shutdown.
    links = ("/" + str(file.relative_to(root)) for file in root.rglob("*") if file.is_symlink())
    packages.update(base.owners[link] for link in links if link in base.owners)
    rust, go, strangers = [], [], []
    for path, file in files(root):
        if owner := base.owner(path.removeprefix("/usr/share/factory"), file):
            packages.add(owner)
        elif not is_code(file) or (IMAGE / "tree" / path[1:]).exists():
            continue  # ours, or tables that were made of the others
        elif file.name in crates.PROGRAMS:
            rust.append(file.name)
        elif golang.is_go(file):
            go.append(file)
        else:
            strangers.append(path)

    # The initrd's files are copies of those in /usr, except for busybox.
    for path, file in files(initrd):
        if is_code(file) and path != "/init" and not re.match("/lib/(modules|firmware)/", path):
            original = image / "base" / {"/bin/busybox": "boot/busybox", "/bin/dmsetup": "root/usr/sbin/dmsetup"}.get(path, f"root/usr{path}")
            if not original.is_file() or original.read_bytes() != file.read_bytes():
                strangers.append(f"{path} of the initrd")
    if strangers:
        sys.exit("sbom: cannot determine which package or component provides these binaries:\n  " + "\n  ".join(strangers))

    loader = debian.of_file(image / "base/boot/loader.deb", work / "loader", "debian-14")
    busybox = debian.of_file(image / "base/boot/busybox.deb", work / "busybox", "debian-13")
    of_debian = [*map(base.component, packages), busybox, loader]
    return of_debian + golang.modules(go, cache) + crates.linked_into(rust)
