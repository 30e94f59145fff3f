"""Runs a command in which programs for another CPU architecture run through QEMU.

Usage: emulate.py EMULATOR ELF_MACHINE COMMAND...

The emulator is registered with binfmt_misc in a new user namespace, so other processes of the host are not affected.
"""

import ctypes
import os
import subprocess
import sys
import tempfile
from pathlib import Path

CLONE_NEWNS, CLONE_NEWUSER = 0x00020000, 0x10000000
# The start of a little-endian 64-bit ELF header, up to the file type.
# The mask accepts any OS ABI, and both kinds of executable.
ELF_MAGIC = b"\x7fELF\x02\x01\x01" + bytes(9) + b"\x02\x00"
ELF_MASK = b"\xff" * 7 + b"\x00" + b"\xff" * 8 + b"\xfe\xff"


def identity_map(name: str) -> str:
    """Maps every ID of the current user namespace to itself. Packages change the owners of their files."""
    ranges = [line.split() for line in Path("/proc/self", name).read_text().splitlines()]
    return "".join(f"{first} {first} {count}\n" for first, _, count in ranges)


def enter_namespaces() -> None:
    """Moves this process into new user and mount namespaces. Only a process outside can write the ID maps."""
    maps = {name: identity_map(name) for name in ("uid_map", "gid_map")}
    own_pid = os.getpid()
    reader, writer = os.pipe()
    if (helper := os.fork()) == 0:
        try:
            os.close(writer)
            if os.read(reader, 1):
                for name, text in maps.items():
                    Path(f"/proc/{own_pid}/{name}").write_text(text)
            os._exit(0)
        finally:
            os._exit(1)
    if ctypes.CDLL(None, use_errno=True).unshare(CLONE_NEWUSER | CLONE_NEWNS) != 0:
        sys.exit(f"emulate: cannot create a user namespace: {os.strerror(ctypes.get_errno())}")
    os.write(writer, b"1")
    if os.waitpid(helper, 0)[1] != 0:
        sys.exit("emulate: cannot map the user IDs: run the build as root")


def escaped(data: bytes) -> str:
    return "".join(f"\\x{byte:02x}" for byte in data)


def register(emulator: str, elf_machine: int, folder: str) -> None:
    if subprocess.run(["mount", "-t", "binfmt_misc", "binfmt_misc", folder], check=False).returncode != 0:
        sys.exit("emulate: cannot mount binfmt_misc in a user namespace: cross builds need Linux 6.7 or later")
    magic, mask = ELF_MAGIC + elf_machine.to_bytes(2, "little"), ELF_MASK + b"\xff\xff"
    # F opens the emulator now, so that it also works after a chroot. P keeps the program's first argument.
    Path(folder, "register").write_text(f":qemu:M::{escaped(magic)}:{escaped(mask)}:{emulator}:FP")


def main() -> int:
    emulator, elf_machine, *command = sys.argv[1:]
    enter_namespaces()
    with tempfile.TemporaryDirectory() as folder:
        register(emulator, int(elf_machine), folder)
        try:
            return subprocess.run(command, check=False).returncode
        finally:
            subprocess.run(["umount", folder], check=False)


if __name__ == "__main__":
    sys.exit(main())
