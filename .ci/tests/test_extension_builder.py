"""Checks that the extension builder refuses recipes and files that would not work on a machine."""

import importlib
import shutil
import subprocess
import sys
import tempfile
import unittest
from pathlib import Path

IMAGE = Path(__file__).resolve().parents[2] / "image"
sys.path[:0] = [str(IMAGE), str(IMAGE / "extension-builder"), str(IMAGE / "dist/sbom")]
dkms, kit, modules, packages, recipe, tools, tree = map(
    importlib.import_module, ["dkms", "kit", "modules", "packages", "recipe", "tools", "tree"]
)

KERNEL = "6.12.1-amd64"


class ExtensionBuilder(unittest.TestCase):
    def setUp(self):
        self.folder = Path(self.enterContext(tempfile.TemporaryDirectory()))
        shell = self.write("sh", "the image's shell")
        # dpkg would list bash too, but the image's build has removed the file.
        image = kit.Kit(
            self.folder, "0" * 16, KERNEL, {"usr/bin/sh"}, {"usr", "usr/bin"}, {}, {"usr/bin/sh": tools.sha256(shell)}
        )
        self.tree = tree.Tree(self.folder / "root", image)

    def write(self, name, text):
        (self.folder / name).write_text(text)
        (self.folder / name).chmod(0o755)
        return self.folder / name

    def assert_refused(self, pattern, function, *arguments):
        self.assertRaisesRegex(tools.BuildError, pattern, function, *arguments)

    def test_official_recipes_are_valid(self):
        folders = sorted((IMAGE / "extensions").iterdir())
        self.assertIn(IMAGE / "extensions/zfs", folders)
        for folder in folders:
            self.assertEqual(recipe.read_recipe(folder).name, folder.name)

    def test_recipe_may_have_a_byte_order_mark_and_crlf(self):
        self.assertEqual(recipe.read_recipe(self.write("recipe.toml", '\ufeffname = "a"\r\n')).name, "a")

    def test_invalid_recipe_is_refused_with_its_line(self):
        for text, pattern in [
            ('name = "a"\npackage = ["lvm2"]', ":2: unknown field package; did you mean packages"),
            ('name = "a"\n\npackages = ["--purge"]', ":3: packages must be"),
            ('name = "a"\nexclude = ["usr/../etc"]', ":2: exclude must be"),
            ('name = "a"\ndkms-patches = {"zfs-dkms=1" = ["missing.patch"]}', ":2: dkms-patches must be"),
            ('name = "a"\ndkms-patches = {zfs-dkms = []}', ":2: dkms-patches must be"),
            ('name = "../a"', ":1: name must be"),
            ("", "the field name is missing"),
            ("a = " + "[" * 100_000, "invalid TOML"),
            ("#" * 300_000, "must not be larger than 256 KiB"),
        ]:
            self.assert_refused(pattern, recipe.read_recipe, self.write("recipe.toml", text))

    def test_patch_is_applied_or_stops_the_build(self):
        source = self.write("driver.c", "old\n")
        patch = self.write("fix.patch", "--- a/driver.c\n+++ b/driver.c\n@@ -1 +1 @@\n-old\n+new\n")
        dkms.apply_patches([patch], self.folder)
        self.assertEqual(source.read_text(), "new\n")
        self.assert_refused("fix.patch does not apply", dkms.apply_patches, [patch], self.folder)

    def test_program_for_another_architecture_than_the_kits_is_refused(self):
        (self.folder / "architecture").write_text("arm64\n")
        for name, machine in (("right", b"\xb7\0"), ("wrong", b"\x3e\0")):
            self.tree.check_architecture()
            self.tree.prepare(f"usr/bin/{name}").write_bytes(b"\x7fELF\x02\x01".ljust(18, b"\0") + machine)
        self.assert_refused("not built for arm64.*:\n  /usr/bin/wrong$", self.tree.check_architecture)

    def test_failed_compilation_reports_the_errors_instead_of_the_last_lines(self):
        error = "nv-pci.c:237:9: error: too few arguments"
        self.assertEqual(dkms.describe_failure(f"{error}\n" + "gcc -Werror=return-type\n" * 100), [error])
        self.assertEqual(dkms.describe_failure("No space left on device"), ["No space left on device"])

    def test_file_of_the_image_is_left_out_if_it_is_the_same_and_refused_if_it_differs(self):
        self.tree.add("usr/bin/sh", self.folder / "sh")
        self.assertEqual(self.tree.paths(), [])
        self.assert_refused("would replace a file", self.tree.add, "usr/bin/sh", self.write("other", "other"))
        self.assert_refused("only have files below /usr", self.tree.add, "opt/tool", self.folder / "other")

    def test_missing_interpreter_library_and_link_target_are_refused(self):
        self.tree.add("usr/bin/works", self.write("works", "#!/bin/sh\n"))
        self.tree.add_needed_files([])
        self.tree.add("usr/bin/script", self.write("script", "#!/usr/bin/env bash\n"))
        self.tree.add("usr/bin/program", Path(shutil.which("ls")).resolve())
        (self.tree.root / "usr/bin/link").symlink_to("gone")
        pattern = "(?s)its target /usr/bin/gone.*the library libc.so.6.*the interpreter bash"
        self.assert_refused(pattern, self.tree.add_needed_files, [])

    def test_module_for_another_kernel_is_refused(self):
        for kernel in (KERNEL, "6.12.2-amd64"):
            source = self.write(
                "a.c", f'__attribute__((section(".modinfo"))) const char v[] = "vermagic={kernel} SMP";'
            )
            subprocess.run(["gcc", "-c", "-o", self.folder / "a.ko", source], check=True)
            self.tree.add(f"usr/lib/modules/{KERNEL}/updates/a.ko", self.folder / "a.ko")
            if kernel == KERNEL:
                modules.check_kernel_version(self.tree)
        self.assert_refused("is built for kernel 6.12.2-amd64", modules.check_kernel_version, self.tree)

    def test_package_that_needs_a_newer_package_of_the_image_is_refused(self):
        packages.check_image_is_unchanged("Inst lvm2 (2.03 Debian:13 [amd64])\n")
        plan = "Inst libc6 [2.41-12] (2.41-13 Debian:13 [amd64])\n"
        self.assert_refused("than the OS image has: libc6", packages.check_image_is_unchanged, plan)
