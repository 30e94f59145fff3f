#!/usr/bin/env python3
"""Rejects import cycles among the modules of a Rust crate.

The check follows `mod` declarations from the crate root, and skips `#[cfg(test)]` items. It resolves the paths in
imports and in code, through aliases and re-exports. It does not expand macros or resolve method calls.
"""

import argparse
import graphlib
import re
import sys
from collections import deque
from collections.abc import Iterator
from dataclasses import dataclass, field
from itertools import islice, pairwise
from pathlib import Path

RustPath = tuple[str, ...]

TOKEN = re.compile(
    r"""//[^\n]* | /\* | [bc]?r(\#*)".*?"\1 | "(?:\\.|[^"\\])*" | '(?:\\.[^']*|[^'\\])' | \w+ | :: | \S""",
    re.VERBOSE | re.DOTALL,
)
COMMENT_DELIMITER = re.compile(r"/\*|\*/")
NESTING = {"{": 1, "(": 1, "[": 1, "}": -1, ")": -1, "]": -1}
ITEM_KEYWORDS = {"fn", "impl", "struct", "enum", "trait"}


@dataclass
class Module:
    file: Path
    paths: set[RustPath] = field(default_factory=set)
    reexports: set[RustPath] = field(default_factory=set)
    # A name can have several imports, in different functions. Glob imports have the name "*".
    imports: dict[str, list[RustPath]] = field(default_factory=dict)


def tokenize(source: str) -> Iterator[str]:
    """Yields each token except comments. A string or character literal is one token."""
    position = 0
    while match := TOKEN.search(source, position):
        position = match.end()
        if match[0] == "/*":
            depth = 1
            while depth and (delimiter := COMMENT_DELIMITER.search(source, position)):
                depth += 1 if delimiter[0] == "/*" else -1
                position = delimiter.end()
        elif not match[0].startswith("//"):
            yield match[0]


def accept(tokens: deque[str], *expected: str) -> bool:
    """Consumes the expected tokens if they come next."""
    if tuple(islice(tokens, len(expected))) != expected:
        return False
    for _ in expected:
        tokens.popleft()
    return True


def take_item(tokens: deque[str]) -> list[str]:
    """Consumes one item, block, statement or field."""
    item: list[str] = []
    depth, terminators = 0, {";", "}", ","}
    while tokens and (depth := depth + NESTING.get(tokens[0], 0)) >= 0:
        item.append(tokens.popleft())
        if item[-1] in ITEM_KEYWORDS and tokens[0] != "(":
            terminators.discard(",")
        if depth == 0 and item[-1] in terminators:
            break
    return item


def take_paths(tokens: deque[str], prefix: RustPath = ()) -> Iterator[tuple[str, RustPath]]:
    """Consumes a `use` tree. Yields each path with the name that an import gives it."""
    if accept(tokens, "{"):
        while not accept(tokens, "}"):
            yield from take_paths(tokens, prefix)
            accept(tokens, ",")
        return
    segment = tokens.popleft()
    path = prefix if prefix and segment == "self" else (*prefix, segment)
    if segment == "::" or accept(tokens, "::"):
        yield from take_paths(tokens, path)
    else:
        yield (tokens.popleft() if accept(tokens, "as") else path[-1]), path


class Crate:
    def __init__(self, root: Path) -> None:
        self.modules: dict[RustPath, Module] = {}
        self.folder = root.parent
        self.read_module((), root, deque(tokenize(root.read_text())))

    def read_module(self, name: RustPath, file: Path, tokens: deque[str]) -> None:
        module = self.modules.setdefault(name, Module(file))
        while tokens:
            if accept(tokens, "#", "[", "cfg", "(", "test", ")", "]"):
                take_item(tokens)
            elif accept(tokens, "#", "[", "path", "="):
                raise ValueError(f"{file}: cannot follow #[path]; move the module to its default location")
            elif accept(tokens, "pub", "(", "in"):
                take_item(tokens)
            elif accept(tokens, "mod"):
                self.read_child((*name, tokens.popleft()), file, tokens)
            elif (is_public := accept(tokens, "pub", "use")) or accept(tokens, "use"):
                for alias, path in take_paths(tokens):
                    module.imports.setdefault(alias, []).append(path)
                    (module.reexports if is_public else module.paths).add(path)
            elif tokens[0].isidentifier():
                path = (tokens.popleft(),)
                while accept(tokens, "::"):
                    path += (tokens.popleft(),)
                # A single lowercase word may be a variable that has a module's name.
                if len(path) > 1 or path[0][0].isupper() or (tokens and tokens[0] == "("):
                    module.paths.add(path)
            else:
                tokens.popleft()

    def read_child(self, name: RustPath, parent_file: Path, tokens: deque[str]) -> None:
        if not accept(tokens, ";"):
            self.read_module(name, parent_file, deque(take_item(tokens)[1:-1]))
            return
        folder = self.folder.joinpath(*name)
        file = folder / "mod.rs" if (folder / "mod.rs").exists() else folder.with_suffix(".rs")
        self.read_module(name, file, deque(tokenize(file.read_text())))

    def children(self, parent: RustPath) -> list[RustPath]:
        return [name for name in self.modules if name and name[:-1] == parent]

    def resolve(self, scope: RustPath, path: RustPath, seen: tuple[RustPath, ...] = ()) -> Iterator[RustPath]:
        """Yields each module that `path` leads through, and the item at its end."""
        yield scope
        if not path:
            return
        head, rest = path[0], path[1:]
        name = (*scope, head)
        keywords = {"crate": (), "self": scope, "super": scope[:-1]}
        imports = self.modules[scope].imports
        if head in keywords:
            yield from self.resolve(keywords[head], rest, seen)
        elif name in self.modules:
            yield from self.resolve(name, rest, seen)
        elif head != "*" and name not in seen:
            globs = [(*glob[:-1], head) for glob in imports.get("*", [])]
            for origin in imports.get(head, globs):
                yield from self.resolve(scope, origin + rest, (*seen, name))
            if head not in imports:
                yield name

    def import_graph(self, parent: RustPath) -> dict[RustPath, dict[RustPath, str]]:
        """Describes one import for each dependency among `parent`'s own items and its child modules."""
        depth = len(parent)
        graph: dict[RustPath, dict[RustPath, str]] = {}
        for name, module in self.modules.items():
            # The parent's own items do not depend on what the parent only re-exports.
            paths = module.paths if name == parent else module.paths | module.reexports
            for path in sorted(paths) if name[:depth] == parent else []:
                for target in self.resolve(name, path):
                    user, used = name[: depth + 1], target[: depth + 1]
                    if used not in self.modules:
                        used = used[:-1]
                    if target != parent and used[:depth] == parent and user != used:
                        graph.setdefault(user, {})[used] = f"{module.file} uses {'::'.join(path)}"
        return graph

    def find_cycle(self, parent: RustPath) -> list[str]:
        """Describes each import of one cycle among `parent`'s own items and its child modules."""
        graph = self.import_graph(parent)
        try:
            graphlib.TopologicalSorter(graph).prepare()
        except graphlib.CycleError as error:
            return [graph[user][used] for user, used in pairwise(reversed(error.args[1]))]
        return []


def find_problems(crate: Crate, groups: list[str], limit: int | None) -> Iterator[str]:
    count = len(crate.children(()))
    if limit is not None and count > limit:
        yield f"{crate.folder} has {count} top-level modules, but the limit is {limit}; group the modules by domain"
    for parent in [(), *(tuple(group.split("::")) for group in groups)]:
        folder = crate.folder.joinpath(*parent)
        if not crate.children(parent):
            yield f"{folder} has no modules to check; correct the group's name"
        elif cycle := crate.find_cycle(parent):
            yield "\n  ".join([f"{folder} has an import cycle; move the shared items to the lower module:", *cycle])


def find_sibling_imports(crate: Crate, group: str) -> Iterator[str]:
    parent = tuple(group.split("::"))
    if not crate.children(parent):
        yield f"{crate.folder.joinpath(*parent)} has no modules to check; correct the group's name"
    for user, imports in crate.import_graph(parent).items():
        for used, description in imports.items():
            if parent not in (user, used):
                yield f"{description}, but the modules in {group} must be independent; move the shared items below them"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--max-modules", type=int, help="the maximum number of top-level modules")
    parser.add_argument("--independent", help="a module whose children must not import each other")
    parser.add_argument("root", type=Path, help="the crate's lib.rs or main.rs")
    parser.add_argument("groups", nargs="*", help="modules whose children are also checked, such as reconcile::stages")
    args = parser.parse_args()
    try:
        crate = Crate(args.root)
        problems = list(find_problems(crate, args.groups, args.max_modules))
        problems += find_sibling_imports(crate, args.independent) if args.independent else []
    except (OSError, ValueError) as error:
        sys.exit(f"cannot read the modules of {args.root}: {error}")
    if problems:
        sys.exit("\n".join(problems))


if __name__ == "__main__":
    main()
