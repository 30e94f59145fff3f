"""Tests that a release's files are published with the architecture in their names, and under their former names."""

import subprocess
import tempfile
import unittest
from pathlib import Path

SCRIPT = Path(__file__).resolve().parents[2] / "image/dist/add-architecture.sh"
RENAMED = {
    "medium.iso": "medium-x86_64.iso",
    "medium.efi": "medium-x86_64.efi",
    "machined-1.2.0.release": "machined-1.2.0-x86_64.release",
    "machined-1.2.0-image.tar.gz": "machined-1.2.0-x86_64-image.tar.gz",
    "machined-1.2.0-gcp.tar.gz": "machined-1.2.0-x86_64-gcp.tar.gz",
    "machined-1.2.0-amd-gpu.extension": "machined-1.2.0-x86_64-amd-gpu.extension",
    "machinedctl-1.2.0.cdx.json": "machinedctl-1.2.0-x86_64.cdx.json",
}
UNCHANGED = ["machinedctl-1.2.0-x86_64.tar.gz", "machinedctl_1.2.0_amd64.deb", "BUILDINFO", "keys.pem"]


class ReleaseNames(unittest.TestCase):
    def test_former_names_are_relative_links_to_the_new_names(self):
        folder = Path(self.enterContext(tempfile.TemporaryDirectory()))
        for name in [*RENAMED, *UNCHANGED]:
            (folder / name).write_text(name)
        subprocess.run([SCRIPT, folder, "1.2.0"], check=True, timeout=60)

        links = {path.name: str(path.readlink()) for path in folder.iterdir() if path.is_symlink()}
        self.assertEqual(links, RENAMED)
        files = {path.name for path in folder.iterdir() if not path.is_symlink()}
        self.assertEqual(files, {*RENAMED.values(), *UNCHANGED})
        for name in [*RENAMED, *UNCHANGED]:
            self.assertEqual((folder / name).read_text(), name)

    def test_former_name_of_the_compressed_disk_is_a_hard_link_because_zstd_refuses_symbolic_links(self):
        folder = Path(self.enterContext(tempfile.TemporaryDirectory()))
        for name in [*RENAMED, "machined-1.2.0.raw.zst"]:
            (folder / name).write_text(name)
        subprocess.run([SCRIPT, folder, "1.2.0"], check=True, timeout=60)

        former, new = folder / "machined-1.2.0.raw.zst", folder / "machined-1.2.0-x86_64.raw.zst"
        self.assertFalse(former.is_symlink() or new.is_symlink())
        self.assertTrue(former.samefile(new))
