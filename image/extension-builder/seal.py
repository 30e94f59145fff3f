"""Turns an extension's tree into a signed file. agent/plan/src/extensions/manifest.rs reads the manifest."""

import hashlib
import json
import shutil
from pathlib import Path
from typing import Any

from recipe import Recipe
from tools import BuildError, run, sha256
from tree import Tree, fingerprint

NO_UUID = "00000000-0000-0000-0000-000000000000"
MAX_MANIFEST_BYTES = 1 << 20
MAX_IMAGE_BYTES = 4 << 30


def build_image(tree: Tree, image: Path) -> dict[str, Any]:
    """Writes an EROFS image with its dm-verity hash tree appended, and returns its part of the manifest."""
    run("mkfs.erofs", "-zlz4hc,3", "-C65536", "-T0", "-U", NO_UUID, "--all-root", "-x-1", image, tree.root / "usr")
    data_bytes, root_hash = image.stat().st_size, image.with_name("root-hash")
    layout = [f"--hash-offset={data_bytes}", f"--data-blocks={data_bytes // 4096}", f"--salt={sha256(image)}"]
    run("veritysetup", "format", f"--uuid={NO_UUID}", *layout, f"--root-hash-file={root_hash}", image, image)
    if image.stat().st_size > MAX_IMAGE_BYTES:
        raise BuildError(f"the extension is larger than {MAX_IMAGE_BYTES >> 30} GiB; exclude some files")
    return {
        "bytes": image.stat().st_size,
        "sha256": sha256(image),
        "hashOffset": data_bytes,
        "rootHash": root_hash.read_text(),
    }


def create_manifest(recipe: Recipe, tree: Tree, image: dict[str, Any], module_signer: str | None) -> bytes:
    """`module_signer` is None without out-of-tree modules, and empty if those modules are unsigned."""
    handlers = {
        name: {"runtimeType": handler["runtime-type"], "options": handler.get("options", {})}
        for name, handler in recipe.runtime_handlers.items()
    }
    files = {path: hashlib.sha256(fingerprint(tree.root / path).encode()).hexdigest()[:16] for path in tree.paths()}
    manifest = {
        "format": 1,
        "product": "machined-extension",
        "architecture": tree.kit.architecture["name"],
        "name": recipe.name,
        "version": recipe.version,
        "level": tree.kit.level,
        "image": image,
        "modules": recipe.load_modules,
        "units": recipe.start_units,
        "checks": recipe.checks,
        "runtimeHandlers": handlers,
        "moduleSigner": module_signer,
        "files": files,
    }
    text = json.dumps(manifest, indent=1).encode() + b"\n"
    if len(text) > MAX_MANIFEST_BYTES:
        raise BuildError(f"the extension has too many files ({len(files)}) for a manifest of 1 MiB; exclude some")
    return text


def sign_and_pack(folder: Path, key: Path, key_list: Path | None, output: Path) -> None:
    """Signs the manifest.json in `folder`, and packs it with the image."""
    if not run("openssl", "pkey", "-in", key, "-noout", "-text_pub").startswith("ED25519"):
        raise BuildError(f"{key} is not an Ed25519 key; create one with: openssl genpkey -algorithm ed25519")
    signature: list[str | Path] = ["-in", folder / "manifest.json", "-out", folder / "manifest.sig"]
    run("openssl", "pkeyutl", "-sign", "-rawin", "-inkey", key, *signature)
    names = ["manifest.json", "manifest.sig"]
    if key_list:
        names += [Path(shutil.copy(key_list / name, folder)).name for name in ("keys.pem", "keys.sig")]
    partial = output.with_name(f".{output.name}.new")
    metadata = ["--format=ustar", "--owner=0", "--group=0", "--mode=644", "--mtime=@0"]
    run("tar", "-C", folder, *metadata, "-cf", partial, *names, "image")
    partial.rename(output)
