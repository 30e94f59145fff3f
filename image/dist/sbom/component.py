"""One entry of a bill of materials, whatever it came by."""

import json
import os
import subprocess
import sys
from dataclasses import dataclass, field
from pathlib import Path
from urllib.parse import quote


@dataclass
class Component:
    kind: str  # as package URLs call it: deb/debian, cargo, golang
    name: str
    version: str
    qualifiers: str = ""
    expression: str = ""  # SPDX, where its makers have written one
    licenses: set = field(default_factory=set)  # else all that its texts name
    texts: list = field(default_factory=list)  # the files that they are in
    properties: dict = field(default_factory=dict)

    @property
    def purl(self):
        purl = f"pkg:{self.kind}/{quote(self.name)}@{quote(self.version, safe=':')}"
        return f"{purl}?{self.qualifiers}" if self.qualifiers else purl

    def as_cyclonedx(self):
        named = [{"license": {"name": name}} for name in sorted(self.licenses)]
        entry = {"type": "library", "bom-ref": self.purl, "name": self.name, "version": self.version, "purl": self.purl}
        entry["licenses"] = [{"expression": self.expression}] if self.expression else named
        if self.properties:
            entry["properties"] = [{"name": name, "value": value} for name, value in sorted(self.properties.items())]
        return entry


def run(*words, **how):
    ran = subprocess.run([str(word) for word in words], stdout=subprocess.PIPE, stdin=subprocess.DEVNULL, text=True, check=False, **how)
    if ran.returncode:
        sys.exit(f"sbom: {words[0]} {words[1]} failed\n{ran.stdout[-2000:]}")
    return ran.stdout


def license_files(folder):
    begins = ("license", "licence", "copying", "copyright", "notice", "unlicense")
    found = (path for path in Path(folder).iterdir() if path.is_file() and path.suffix not in (".go", ".rs"))
    return sorted(path for path in found if path.name.lower().startswith(begins))


def recognize(components):
    """Gives those that name no license the ones that their texts are."""
    silent = [component for component in components if not component.expression and not component.licenses]
    texts = [text for each in silent for text in each.texts]
    # The scanner runs on the build host, also if a cross build has set GOARCH.
    found = json.loads(run("go", "run", ".", *texts, cwd=Path(__file__).parent / "scan", env={**os.environ, "GOARCH": ""}))
    for component in silent:
        component.licenses = {name for text in component.texts for name in found[str(text)]}
