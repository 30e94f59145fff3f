"""Tests how the build selects a CPU architecture, and that it refuses programs for another one."""

import os
import subprocess
import tempfile
import unittest
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
X86_64, ARM64, BPF = 62, 183, 247


def elf_header(machine):
    return b"\x7fELF\x02\x01\x01" + bytes(9) + b"\x03\x00" + machine.to_bytes(2, "little") + bytes(44)


class Architectures(unittest.TestCase):
    def setUp(self):
        self.folder = Path(self.enterContext(tempfile.TemporaryDirectory()))

    def shell(self, script, architecture="", host="x86_64", code=0):
        self.write("bin/uname", f"#!/bin/sh\necho {host}\n".encode())
        environment = os.environ | {
            "ARCH": architecture,
            "PATH": f"{self.folder}/bin:{os.environ['PATH']}",
            "XDG_CACHE_HOME": str(self.folder / "cache"),
        }
        command = ["bash", "-euc", f". image/lib.sh; {script}", "test", self.folder / "root"]
        result = subprocess.run(
            command, cwd=ROOT, env=environment, capture_output=True, text=True, timeout=60, check=False
        )
        self.assertEqual(result.returncode, code, result.stderr)
        return (result.stdout + result.stderr).strip()

    def write(self, name, content):
        file = self.folder / name
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_bytes(content)
        file.chmod(0o755)

    def test_every_fact_has_a_value_for_every_architecture(self):
        lines = (ROOT / "image/architectures.tsv").read_text().splitlines()
        rows = [line.split("\t") for line in lines if not line.startswith("#")]
        self.assertEqual([row for row in rows if len(row) != len(rows[0]) or not all(row)], [])

    def test_only_a_build_for_another_architecture_than_the_hosts_has_separate_folders(self):
        for host, architecture, expected in [
            ("x86_64", "", "x86-64 BOOTX64.EFI image target"),
            ("x86_64", "amd64", "x86-64 BOOTX64.EFI image target"),
            ("x86_64", "arm64", "arm64 BOOTAA64.EFI image-arm64 target/cross/aarch64-unknown-linux-gnu"),
            ("aarch64", "", "arm64 BOOTAA64.EFI image target"),
            ("aarch64", "aarch64", "arm64 BOOTAA64.EFI image target"),
            ("aarch64", "x86_64", "x86-64 BOOTX64.EFI image-x86-64 target/cross/x86_64-unknown-linux-gnu"),
        ]:
            found = self.shell(
                'echo "${arch[name]} $boot_loader_file image$arch_suffix $cargo_output"', architecture, host
            )
            self.assertEqual(found, expected)

    def test_unknown_architectures_are_refused(self):
        for architecture in ("arm", "riscv64", "name", "*"):
            self.assertIn("choose x86-64 or arm64", self.shell("true", architecture, code=1))
        self.assertIn("cannot build on a riscv64 host", self.shell("true", host="riscv64", code=1))

    def test_x86_64_program_in_an_arm64_image_stops_the_build(self):
        self.write("root/usr/bin/agent", elf_header(ARM64))
        self.write("root/usr/bin/script", b"#!/bin/sh\n")
        self.write("root/usr/lib/filter.bpf.o", elf_header(BPF))
        self.write("root/usr/lib/firmware/adapter.bin", elf_header(X86_64))
        (self.folder / "root/usr/bin/link").symlink_to("/bin/sh")
        check = 'check_binaries "$1" "the image"'
        self.assertEqual(self.shell(check, "arm64"), "")
        self.assertIn("/usr/bin/agent\n", self.shell(check, "x86-64", code=1))

        self.write("root/usr/sbin/dmsetup", elf_header(X86_64))
        lines = self.shell(check, "arm64", code=1).splitlines()
        self.assertEqual(lines[:-1], ["/usr/sbin/dmsetup"])
        self.assertIn("the image is for arm64", lines[-1])

    def test_release_files_for_arm64_do_not_take_the_names_without_an_architecture(self):
        for name in ("medium.iso", "machined-1.2.0.raw.zst", "machinedctl-1.2.0.cdx.json"):
            self.write(f"root/{name}", b"")
        self.assertEqual(
            self.shell('image/dist/add-architecture.sh "$1" 1.2.0; LC_ALL=C ls "$1"', "arm64").split(),
            ["machined-1.2.0-aarch64.raw.zst", "machinedctl-1.2.0-aarch64.cdx.json", "medium-aarch64.iso"],
        )
