"""Rust's crates, as cargo resolves them for a release (binaries.sh)."""

import json
import os
from pathlib import Path

from architectures import facts_of
from component import Component, license_files, run

PROGRAMS = ("machined", "machined-offsite", "machinectl")
TARGET = facts_of(os.environ["ARCH"])["rust"]


def linked_into(programs):
    """Macros and build scripts run at the builder's, and are left out."""
    # All three, as they are built: one's features are the others' too.
    asked = [word for program in PROGRAMS for word in ("--package", program)]
    trees = run("cargo", "tree", "--locked", "--target", TARGET, "--edges", "normal,no-proc-macro", "--prefix", "none", "--no-dedupe", *asked)
    trees = [tree.splitlines() for tree in trees.strip().split("\n\n")]
    linked = {tuple(line.split()[:2]) for tree in trees if tree[0].split()[0] in programs for line in tree}
    found = []
    for crate in json.loads(run("cargo", "metadata", "--locked", "--format-version", "1", "--filter-platform", TARGET))["packages"]:
        if (crate["name"], "v" + crate["version"]) in linked:
            texts = license_files(Path(crate["manifest_path"]).parent if crate["source"] else Path.cwd())
            expression = (crate["license"] or "").replace(" / ", "/").replace("/", " OR ")
            found.append(Component("cargo", crate["name"], crate["version"], expression=expression, texts=texts))
    return [*found, Component("generic", "rust-std", run("rustc", "-V").split()[1], expression="MIT OR Apache-2.0")]
