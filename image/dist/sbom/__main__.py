"""sbom IMAGE FOLDER VERSION CACHE: writes CycloneDX SBOMs of the image, machinectl and the Terraform provider, and an archive of all
their licenses. It fails over a program that it cannot account for, and over a part without a license."""

import gzip
import io
import json
import sys
import tarfile
import tempfile
import zipfile
from pathlib import Path

import contents
import crates
import cyclonedx
import golang
from component import recognize


def write_bill(folder, name, version, components):
    bill = cyclonedx.document(name, version, [component.as_cyclonedx() for component in components])
    (folder / f"{name}-{version}.cdx.json").write_text(json.dumps(bill, indent=1) + "\n")


def write_licenses(path, components):
    texts = {f"{each.kind}/{each.name}@{each.version}/{text.name}": text for each in components for text in each.texts}
    # Debian's copyright files point to these.
    texts.update((f"deb/common-licenses/{text.name}", text) for text in Path("/usr/share/common-licenses").iterdir())
    with gzip.GzipFile(path, "wb", mtime=0) as packed, tarfile.open(fileobj=packed, mode="w") as archive:
        for name, text in sorted(texts.items()):
            content = text.read_bytes()
            entry = tarfile.TarInfo(f"licenses/{name}")
            entry.size = len(content)
            archive.addfile(entry, io.BytesIO(content))


def provider_modules(folder, version, work, cache):
    with zipfile.ZipFile(next(folder.glob(f"terraform-provider-machined_{version}_linux_*.zip"))) as archive:
        program = Path(archive.extract(f"terraform-provider-machined_v{version}", work))
    program.chmod(0o755)
    return golang.modules([program], cache)


def main(image, folder, version, cache):
    folder = Path(folder).resolve()
    with tempfile.TemporaryDirectory(dir=folder, prefix=".sbom.") as work:
        system = contents.of_image(Path(image).resolve(), Path(work), cache)
        client = crates.linked_into(["machinectl"])
        provider = provider_modules(folder, version, work, cache) + client
        recognize(system + provider)
        if silent := [each.purl for each in system + provider if not each.expression and not each.licenses]:
            sys.exit("sbom: cannot determine the license of these components:\n  " + "\n  ".join(sorted(silent)))
        write_bill(folder, "machined", version, system)
        write_bill(folder, "machinedctl", version, client)
        write_bill(folder, "terraform-provider-machined", version, provider)
        write_licenses(folder / "licenses.tar.gz", system + provider)


main(*sys.argv[1:])
