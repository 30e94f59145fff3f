"""Debian's packages, by what dpkg knows of them."""

import hashlib
import re
from email import message_from_string
from pathlib import Path
from urllib.parse import quote

from component import Component, run
from cyclonedx import source_package

# Their copyright files are prose in which no program finds a license's name or text.
IN_PROSE = {
    "amd64-microcode": {"AMD's own, for redistribution in binary form"},
    "libcrypt1": {"LGPL-2.1-or-later", "BSD-3-Clause", "BSD-2-Clause", "0BSD", "public-domain"},
}


def merged(path):
    """Older lists name /bin and /lib, which are links into /usr."""
    return re.sub(r"^/(bin|sbin|lib|lib64)/", r"/usr/\1/", path)


def component(control, copyright_file, release):
    source, source_version = source_package(control)
    # Grype reads the source package from "upstream", and Trivy from the properties.
    qualifiers = f"arch={control['Architecture']}&distro={release}&upstream={quote(f'{source}@{source_version}', safe='')}"
    made = Component("deb/debian", control["Package"], control["Version"], qualifiers, texts=[copyright_file])
    made.properties.update({"aquasecurity:trivy:SrcName": source, "aquasecurity:trivy:SrcVersion": source_version})
    # Advisories name the source, and what is linked in statically.
    for name in ("Source", "Built-Using", "Static-Built-Using"):
        if control[name]:
            made.properties[f"debian:{name}"] = control[name]
    text = copyright_file.read_text(errors="replace")
    if re.search(r"^Format(-Specification)?:", text, re.M):
        made.licenses = {name.strip() for name in re.findall(r"^License:[ \t]*(\S.*)", text, re.M)}
    else:
        made.licenses = set(re.findall(r"/usr/share/common-licenses/([\w.-]*\w)", text)) | IN_PROSE.get(made.name, set())
    return made


def of_file(package, work, release):
    """A package that was never installed."""
    run("dpkg-deb", "--extract", package, work)
    control = message_from_string(run("dpkg-deb", "--field", package))
    return component(control, work / "usr/share/doc" / control["Package"] / "copyright", release)


class Installed:
    """A system's packages: the folders of dpkg's database and of their documents."""

    def __init__(self, database, documents, release):
        self.documents, self.release = Path(documents), release
        self.controls, self.owners, self.digests = {}, {}, {}
        info = Path(database, "info")
        for control in map(message_from_string, Path(database, "status").read_text().strip().split("\n\n")):
            name = control["Package"]
            stem = next((stem for stem in (name, f"{name}:{control['Architecture']}") if (info / f"{stem}.list").exists()), None)
            if stem is None:
                continue
            self.controls[name] = control
            self.owners.update((merged(path), name) for path in (info / f"{stem}.list").read_text().splitlines())
            sums = info / f"{stem}.md5sums"
            for line in sums.read_text().splitlines() if sums.exists() else ():
                self.digests[merged("/" + line[34:])] = line[:32]

    def owner(self, path, file):
        """The package that has this path, unless another file has taken its place."""
        path = merged(path)
        if path in self.digests and self.digests[path] != hashlib.md5(file.read_bytes(), usedforsecurity=False).hexdigest():
            return None
        # Modules are kept unpacked.
        return self.owners.get(path) or self.owners.get(f"{path}.xz")

    def below(self, prefix):
        """The packages that have files whose paths begin so."""
        return {self.owners[path] for path in self.digests if path.startswith(prefix)}

    def component(self, name):
        return component(self.controls[name], self.documents / name / "copyright", self.release)
