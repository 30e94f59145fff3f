"""Checks the fields of the image's SBOM that vulnerability scanners depend on."""

import importlib
import sys
import tempfile
import unittest
from email import message_from_string
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "image/dist/sbom"))
cyclonedx, debian = map(importlib.import_module, ["cyclonedx", "debian"])

KERNEL = "Package: linux-image-6.12\nSource: linux-signed-amd64 (6.12.117+1)\nBuilt-Using: linux (= 6.12.117-1)"


def entry(fields):
    control = message_from_string(f"{fields}\nVersion: 2.0-1+b1\nArchitecture: amd64\n")
    with tempfile.NamedTemporaryFile() as copyright_file:
        return debian.component(control, Path(copyright_file.name), "debian-13").as_cyclonedx()


class Sbom(unittest.TestCase):
    def test_packages_name_their_source(self):
        for fields, name, version in [
            ("Package: bash", "bash", "2.0-1+b1"),
            ("Package: libssl3t64\nSource: openssl", "openssl", "2.0-1+b1"),
            ("Package: libc6\nSource: glibc (2.0-1)", "glibc", "2.0-1"),
            (KERNEL, "linux", "6.12.117-1"),
        ]:
            found = entry(fields)
            self.assertIn(f"&upstream={name}%40{version.replace('+', '%2B')}", found["purl"])
            self.assertIn({"name": "aquasecurity:trivy:SrcName", "value": name}, found["properties"])
            self.assertIn({"name": "aquasecurity:trivy:SrcVersion", "value": version}, found["properties"])

    def test_only_debian_packages_belong_to_the_operating_system(self):
        package = entry("Package: bash")
        crate = {"type": "library", "purl": "pkg:cargo/a@1", "bom-ref": "pkg:cargo/a@1"}
        bill = cyclonedx.document("machined", "1.0.0", [package, crate])
        everything = [bill["metadata"]["component"], *bill["components"]]
        systems = [(each["name"], each["version"]) for each in everything if each["type"] == "operating-system"]
        self.assertEqual(systems, [("debian", "13")])
        self.assertEqual(
            {each["ref"]: each["dependsOn"] for each in bill["dependencies"]},
            {"machined": ["debian", crate["purl"]], "debian": [package["purl"]]},
        )
