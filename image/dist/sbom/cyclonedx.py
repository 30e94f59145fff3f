"""Builds a CycloneDX document in the shape that Trivy and Grype need to match Debian's advisories."""

import json
import re
import uuid
from collections.abc import Mapping
from typing import Any

Entry = dict[str, Any]

DEBIAN: Entry = {"type": "operating-system", "bom-ref": "debian", "name": "debian", "version": "13"}


def source_package(control: Mapping[str, str]) -> tuple[str, str]:
    """Returns the name and version of the source package that Debian's advisories use for a binary package."""
    source = control.get("Source") or control["Package"]
    if source.startswith("linux-signed-"):
        # This source package only adds signatures to the kernel.
        source = control["Built-Using"]
    name, version = re.match(r"([^ ,]*)(?: \((?:= )?([^)]*)\))?", source).groups()  # type: ignore[union-attr]
    return name, version or control["Version"]


def document(name: str, version: str, entries: list[Entry]) -> Entry:
    """Trivy takes the operating-system component for the distribution, and its dependencies for the packages."""
    entries = sorted(entries, key=lambda entry: entry["purl"])
    licenses = [{"expression": "Apache-2.0"}]
    subject = {"type": "application", "bom-ref": name, "name": name, "version": version, "licenses": licenses}
    references = [entry["bom-ref"] for entry in entries]
    packages = [reference for reference in references if reference.startswith("pkg:deb/")]
    others = [reference for reference in references if reference not in packages]
    dependencies = [{"ref": name, "dependsOn": others}]
    if packages:
        entries.insert(0, DEBIAN)
        others.insert(0, DEBIAN["bom-ref"])
        dependencies.append({"ref": DEBIAN["bom-ref"], "dependsOn": packages})
    return {
        "bomFormat": "CycloneDX",
        "specVersion": "1.5",
        # Derived from the content, and without a date, so that the build is reproducible.
        "serialNumber": uuid.uuid5(uuid.NAMESPACE_URL, json.dumps([subject, entries])).urn,
        "version": 1,
        "metadata": {"component": subject},
        "components": entries,
        "dependencies": dependencies,
    }
