"""Splits the Python tests of a release into definitions, as `definitions.py` describes them.

A name is private if it begins with an underscore, and is one of the following:

- a part of an import from `concoord`, also inside a string, such as a script or a module name;
- an attribute, unless it belongs to `self`, to another library, or to a class of the same file.

A definition depends on the names and fixtures that it uses, on the hosted classes that its strings
name, and on the statements of its file that define nothing.
"""

from __future__ import annotations

import ast
import re
from typing import TYPE_CHECKING

from long.released.old_suites.definitions import Definition, Definitions, Name

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

KEPT_IMPORTS = {
    "concoord._main.main": "the installed command calls it",
    "concoord._concoord.BUILTIN_CLASSES": "the fixture `shared` of 2.2 lists the classes with it",
    "concoord._concoord.encode": "it is the public `concoord.encode`",
    "concoord._concoord.decode": "it is the public `concoord.decode`",
    "concoord._concoord.IS_PORTABLE": "tests skip what the portable build lacks",
}
"""Private imports that this build still supports, each with the reason. Old tests may use them."""

OF_NAMED_TUPLES = {"_asdict", "_field_defaults", "_fields", "_make", "_replace"}
KEPT_ATTRIBUTES = OF_NAMED_TUPLES | {"_class"}
"""Underscore attributes that old tests may use. `_class` stays, as generated proxies need it."""

IMPORT_IN_TEXT = re.compile(r"\bfrom (concoord[\w.]*) import ([\w, ]+)")
PATH_IN_TEXT = re.compile(r"(?<![\w.])concoord(?:\.\w+)+")

EVERYTHING = "*"
"""A pseudo-name that each definition has. Code that needs a whole module depends on this name."""
EFFECT = "<effect>"
"""The pseudo-name of a statement that defines nothing, and runs only for its side effect."""
FOR_ALL_TESTS = "<all tests>"
"""The pseudo-name of marks, hooks and fixtures that apply to tests which don't ask for them."""

Function = ast.FunctionDef | ast.AsyncFunctionDef


def tests_folder(root: Path) -> Path:
    """Return the folder of the tests, which was in the crate before release 2.2."""
    in_crate = root / "crates/concoord-python/tests"
    return in_crate if in_crate.exists() else root / "tests"


def read(root: Path) -> Definitions:
    """Read the tests of a release, and all that they need. Each test is named `FILE::NAME`."""
    folder, definitions = tests_folder(root), []
    search_path = [folder, folder / "classes"]
    files = sorted([*folder.rglob("test_*.py"), *root.glob("examples/**/test_*.py")])
    files = [it for it in files if not it.is_relative_to(folder / "long")]
    for file in files:
        own = list(_File(root, file, search_path).definitions())
        definitions += own
        files += sorted({name.file for it in own for name in it.needs} - set(files))
    return Definitions(definitions)


class _File:
    def __init__(self, root: Path, file: Path, search_path: list[Path]) -> None:
        self._root = root
        self._file = file
        self._search_path = [file.parent, *search_path]
        self._source = file.read_text()
        self._tree = ast.parse(self._source)
        self._nodes = list(ast.walk(self._tree))
        self._imported = dict(pair for node in self._nodes for pair in _imports(node))
        """The dotted path of each imported name."""
        self._own_attributes = set(filter(None, map(_defined_attribute, self._nodes)))
        folders = (it for it in file.parents if it.is_relative_to(root))
        self._conftests = [it / "conftest.py" for it in folders if (it / "conftest.py").exists()]

    def definitions(self) -> Iterator[Definition]:
        source_lines = self._source.split("\n")
        for statement in filter(_runs_at_import, self._tree.body):
            first = min(it.lineno for it in [statement, *getattr(statement, "decorator_list", ())])
            lines = range(first - 1, statement.end_lineno)
            if isinstance(statement, ast.Import | ast.ImportFrom):
                yield from (self._import(statement, alias, lines) for alias in statement.names)
            else:
                text = "\n".join(source_lines[lines.start : lines.stop])
                yield self._statement(statement, lines, text)

    def _import(self, statement: ast.stmt, alias: ast.alias, lines: range) -> Definition:
        single = type(statement)(**{**vars(statement), "names": [alias]})
        ((identifier, _),) = _imports(single)
        definition = Definition(self._file, lines, f"{ast.unparse(single)};", {identifier})
        definition.is_import = True
        definition.needs = set(self._imported_names(single))
        definition.private_name = next(self._private_names(single), None)
        if definition.private_name and identifier == "concoord":
            # `import concoord._host` also binds `concoord`. Don't let that make every use of the
            # package's public names private.
            definition.identifiers = set()
        return definition

    def _statement(self, statement: ast.stmt, lines: range, text: str) -> Definition:
        identifiers = _bound_names(statement) or {EFFECT}
        definition = Definition(self._file, lines, text, identifiers | {EVERYTHING})
        if _is_for_all_tests(statement, identifiers):
            definition.identifiers.add(FOR_ALL_TESTS)
        definition.needs = {Name(self._file, it) for it in (*_free_names(statement), EFFECT)}
        definition.needs.update(self._names_in_other_files(statement))
        definition.private_name = next(self._private_names(statement), None)
        if self._is_test(statement):
            definition.test = f"{self._file.relative_to(self._root)}::{statement.name}"
            definition.needs.update(Name(it, FOR_ALL_TESTS) for it in self._fixture_files())
        if definition.test or _is_fixture(statement):
            definition.needs.update(map(self._fixture, _fixtures(statement)))
        return definition

    def _is_test(self, statement: ast.stmt) -> bool:
        prefix = "Test" if isinstance(statement, ast.ClassDef) else "test"
        is_named_so = getattr(statement, "name", "").startswith(prefix)
        return is_named_so and self._file.name.startswith("test_")

    def _fixture_files(self) -> list[Path]:
        return [self._file, *self._conftests]

    def _fixture(self, identifier: str) -> Name:
        is_here = identifier in self._imported or any(
            _is_fixture(it) and it.name == identifier for it in self._tree.body
        )
        return Name(self._file if is_here else self._fixture_files()[-1], identifier)

    def _module(self, dotted: str) -> Path | None:
        """Return the file of a module of the suite."""
        files = (it / f"{dotted.replace('.', '/')}.py" for it in self._search_path)
        return next((it for it in files if it.is_file()), None)

    def _member(self, dotted: str) -> Iterator[Name]:
        module, _, identifier = dotted.rpartition(".")
        if module and (file := self._module(module)):
            yield Name(file, identifier)

    def _imported_names(self, node: ast.AST) -> Iterator[Name]:
        for _, dotted in _imports(node):
            yield from self._member(dotted)
            if file := self._module(dotted):
                yield Name(file, EFFECT)

    def _names_in_other_files(self, statement: ast.stmt) -> Iterator[Name]:
        nodes = list(ast.walk(statement))
        owners = {it.value: it.attr for it in nodes if isinstance(it, ast.Attribute)}
        for node in nodes:
            yield from self._imported_names(node)
            if isinstance(node, ast.Name) and node.id in self._imported:
                if file := self._module(self._imported[node.id]):
                    yield Name(file, owners.get(node, EVERYTHING))
            elif named := re.fullmatch(r"(?:-o)?(\w+)\.(\w+)", _text(node)):
                module, member = named.groups()
                yield from self._member(f"{module}.{EVERYTHING if member == 'py' else member}")

    def _private_names(self, statement: ast.stmt) -> Iterator[str]:
        for node in ast.walk(statement):
            yield from filter(_is_private_path, _paths(node))
            match node:
                case ast.Attribute(value=owner, attr=attribute):
                    pass
                case ast.Call(func=function, args=[owner, ast.Constant(value=str(attribute)), *_]):
                    if not ast.unparse(function).endswith(("attr", "patch.object")):
                        continue
                case _:
                    continue
            if self._is_private_attribute(owner, attribute):
                yield f"{ast.unparse(owner)}.{attribute}"

    def _is_private_attribute(self, owner: ast.expr, attribute: str) -> bool:
        if not _has_underscore(attribute) or attribute in KEPT_ATTRIBUTES:
            return False
        first = ast.unparse(owner).partition(".")[0]
        if first in self._imported:
            return self._imported[first].partition(".")[0] == "concoord"
        return ast.unparse(owner) not in {"self", "cls"} and attribute not in self._own_attributes


def _has_underscore(identifier: str) -> bool:
    return identifier.startswith("_") and not identifier.startswith("__")


def _is_private_path(dotted: str) -> bool:
    package, *parts = dotted.split(".")
    return package == "concoord" and any(map(_has_underscore, parts)) and dotted not in KEPT_IMPORTS


def _text(node: ast.AST) -> str:
    return node.value if isinstance(node, ast.Constant) and isinstance(node.value, str) else ""


def _paths(node: ast.AST) -> Iterator[str]:
    """Yield the dotted paths that an import statement or a string constant names."""
    if isinstance(node, ast.Import):
        yield from (alias.name for alias in node.names)
    yield from (dotted for _, dotted in _imports(node))
    for module, names in IMPORT_IN_TEXT.findall(_text(node)):
        yield from (f"{module}.{it.split()[0]}" for it in names.split(",") if it.strip())
    yield from PATH_IN_TEXT.findall(IMPORT_IN_TEXT.sub("", _text(node)))


def _imports(node: ast.AST) -> Iterator[tuple[str, str]]:
    """Yield each identifier that an import defines, with its dotted path."""
    if isinstance(node, ast.ImportFrom):
        yield from ((it.asname or it.name, f"{node.module}.{it.name}") for it in node.names)
    elif isinstance(node, ast.Import):
        for alias in node.names:
            package = alias.name.partition(".")[0]
            yield (alias.asname, alias.name) if alias.asname else (package, package)


def _defined_attribute(node: ast.AST) -> str | None:
    match node:
        case ast.Attribute(value=ast.Name(id="self"), attr=attribute, ctx=ast.Store()):
            return attribute
        case ast.FunctionDef(name=name) | ast.AsyncFunctionDef(name=name):
            return name
    return None


def _runs_at_import(statement: ast.stmt) -> bool:
    if isinstance(statement, ast.If):
        return ast.unparse(statement.test) not in {"TYPE_CHECKING", "__name__ == '__main__'"}
    is_docstring = isinstance(statement, ast.Expr) and _text(statement.value)
    return not is_docstring


def _bound_names(node: ast.AST) -> set[str]:
    """Return the names that code defines in its own scope."""
    if isinstance(node, Function | ast.ClassDef):
        return {node.name}
    if isinstance(node, ast.Name) and isinstance(node.ctx, ast.Store):
        return {node.id}
    if isinstance(node, ast.Lambda | ast.comprehension):
        return set()
    imported = {identifier for identifier, _ in _imports(node)}
    return imported.union(*map(_bound_names, ast.iter_child_nodes(node)))


def _free_names(node: ast.AST) -> set[str]:
    """Return the names that code takes from the scope around it."""
    if isinstance(node, ast.Name):
        return {node.id} if isinstance(node.ctx, ast.Load) else set()
    if not isinstance(node, Function):
        return set().union(*map(_free_names, ast.iter_child_nodes(node)))
    local = {it.arg for it in ast.walk(node.args) if isinstance(it, ast.arg)}
    local = local.union(*map(_bound_names, node.body))
    inside = set().union(*map(_free_names, node.body))
    outside = filter(None, [node.args, node.returns, *node.decorator_list])
    return (inside - local).union(*map(_free_names, outside))


def _decorators(statement: ast.stmt) -> str:
    return "\n".join(map(ast.unparse, getattr(statement, "decorator_list", ())))


def _is_fixture(statement: ast.stmt) -> bool:
    return "pytest.fixture" in _decorators(statement)


def _is_for_all_tests(statement: ast.stmt, identifiers: set[str]) -> bool:
    return "autouse=True" in _decorators(statement) or any(
        it.startswith("pytest") for it in identifiers
    )


def _fixtures(statement: ast.stmt) -> set[str]:
    """Return the names of the fixtures that a test, a class of tests or a fixture asks for."""
    methods = statement.body if isinstance(statement, ast.ClassDef) else [statement]
    asked = {arg.arg for it in methods if isinstance(it, Function) for arg in it.args.args}
    for call in (it for it in ast.walk(statement) if isinstance(it, ast.Call) and it.args):
        function = getattr(call.func, "attr", "")
        if function == "parametrize":
            asked -= set(re.findall(r"\w+", ast.unparse(call.args[0])))
        elif function in {"usefixtures", "getfixturevalue"}:
            asked.update(map(_text, call.args))
    return asked
