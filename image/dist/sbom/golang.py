"""Go's modules, as the programs themselves list them."""

import json
import os
import shutil
import tempfile
from pathlib import Path

from component import Component, license_files, run


def is_go(program):
    return b"\xff Go buildinf:" in program.read_bytes()


def modules(programs, cache):
    """Those that are linked into these programs. The cache keeps their license files."""
    linked, compilers = set(), set()
    for program in programs:
        head, *lines = run("go", "version", "-m", program).splitlines()
        compilers.add(head.rsplit(" ", 1)[1])
        own = []
        for words in map(str.split, lines):
            if words[:1] == ["=>"]:
                own.pop()
            if words[:1] in (["mod"], ["dep"], ["=>"]) and not words[1].startswith(("machined.local/", "machined/")):
                own.append((words[1], words[2]))
        linked.update(own)
    places = {(name, version): Path(cache, f"{name}@{version}".replace("/", "+")) for name, version in linked}
    fetch({module: place for module, place in places.items() if not place.exists()}, cache)
    found = [Component("golang", name, version, texts=license_files(place)) for (name, version), place in places.items()]
    texts = license_files(run("go", "env", "GOROOT").strip())
    return found + [Component("golang", "stdlib", version.removeprefix("go"), expression="BSD-3-Clause", texts=texts) for version in compilers]


def fetch(places, cache):
    if not places:
        return
    Path(cache).mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(dir=cache, prefix=".fetch.") as work:
        variables = {**os.environ, "GOMODCACHE": f"{work}/modules", "GOFLAGS": "-modcacherw"}
        said = run("go", "mod", "download", "-json", *(f"{name}@{version}" for name, version in places), cwd=work, env=variables)
        for module in json.loads("[" + said.replace("}\n{", "},{") + "]"):
            kept = Path(work, "kept")
            kept.mkdir()
            for text in license_files(module["Dir"]):
                shutil.copyfile(text, kept / text.name)
            kept.rename(places[module["Path"], module["Version"]])
