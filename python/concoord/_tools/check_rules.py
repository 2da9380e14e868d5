"""The rules of `concoord check`. `docs/reference/check.md` describes them.

No rule covers Python's time, random numbers or UUIDs: workers make them deterministic. The rules
that look at several places of a class are in `check_state`.
"""

from __future__ import annotations

import ast
import contextlib
import pkgutil
import re
import sys
from typing import TYPE_CHECKING, Any

from concoord._client import proxy
from concoord._host.code import signatures
from concoord._host.code.classes import GUARDS_HOOK
from concoord._host.state.serializer import RESTORE, SNAPSHOT
from concoord._tools.program import FUNCTIONS, SCOPES

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

    from concoord._tools.program import Program

REMEDIES = {
    "index": "Name attributes that the object stores, and that hold keys or None.",
    "none": "Give the index keep_none=True, or store a value other than None.",
    "host": "Get the value in the client, and pass it as an argument.",
    "clock": "Use datetime.now(), which is the same on all replicas, and compare with it yourself.",
    "address": "Identify objects by a counter or by uuid.uuid4().",
    "order": "Use a list or a dict, sort the items, or give their class __eq__ and __hash__.",
    "random": "Use random, secrets, uuid or numpy.random.default_rng(), or get it in the client.",
    "copy": "Store copy.deepcopy(...) of the value.",
    "lookup": "Use .get(key, default), which adds no key.",
    "cached": "Set the value in __init__, or in a method that is not read-only.",
    "file": "Use the file in the client, and pass its contents as an argument or a result.",
    "network": "Use the network and proxies in the client, and pass the outcome as an argument.",
    "process": "Do the work in the method itself, or in the client.",
    "sleep": "Use concoord.call_later, or sleep in the client.",
    "finalizer": "Clean up in an ordinary method, which concoord.call_when_lost can call.",
    "shared": "Create the value in __init__, and store it in an attribute of self.",
    "default": "Use None as the default, and create the value in the function.",
    "readonly": "Remove @readonly, or make the change in another method.",
    "atomic": "Add @concoord.atomic to the method that the client or timer calls.",
    "guard": "Make the change in another method, or in a timer.",
    "pickle": f"Store plain data, or omit the value with both {SNAPSHOT} and {RESTORE}.",
    "constructor": "Fix this error. The constructor must work without arguments.",
    "secret": "Generate the value in a method, for example when it is first needed.",
    "keys": "If its steps need job.step_key, use a Schedule, or a key from your own data.",
    "lost": "Use concoord.call_when_lost, which costs other objects nothing.",
    "decimal": "Use `with decimal.localcontext()`, or set the context at the top of the module.",
    **signatures.REMEDIES,
}
EFFECTS = {"file", "network", "process", "sleep"}

# A rule, its problem, and a verbose pattern for the full names that break it.
NAMES = [
    ("host", "differs between replicas", r"""input | platform\.\w+ | getpass\.\w+
        | os\.(environb?|get(envb?|p?pid|e?[ug]id|cwd|login|loadavg)|uname|cpu_count|times)
        | os\.path\.(expand\w+|abspath) | pathlib\.Path\.(home|cwd) | socket\.get(hostname|fqdn)
        | sys\.(argv|stdin|executable|getrefcount|getsizeof) | (gc|resource|threading)\.get\w+
        | pydantic_settings\.BaseSettings"""),
    ("address", "returns a memory address, which differs between replicas", "id"),
    ("file", "uses the files of one host", r"""(shutil|tempfile)\.[a-zNST]\w+ | glob\.i?glob
        | ((io|os|codecs|gzip|bz2|lzma|tarfile|shelve|dbm)\.)?open | sqlite3\.connect
        | os\.(listdir|scandir|walk|l?stat|remove|unlink|rename|replace|mkdir|makedirs|rmdir|chmod)
        | os\.path\.(exists|isfile|isdir|get\w+) | .*\.((read|write)_(text|bytes)|iterdir|rglob)
        | pathlib\.Path\(\)\.(open|exists|is_file|is_dir|stat|glob|touch|mkdir|unlink|rename)"""),
    ("network", "uses the network", r"""socket\.(socket|create_\w+|gethostby\w+|getaddrinfo)
        | urllib\.request\.url(open|retrieve) | http\.client\.HTTPS?Connection
        | (requests|httpx)\.(get|put|post|patch|delete|head|request|Session|Client)
        | smtplib\.SMTP(_SSL)?"""),
    ("process", "runs outside the call", r"""subprocess\.(Popen|[a-z_]+) | asyncio\.run
        | os\.(system|popen|fork|kill|exec\w+|spawn\w+) | multiprocessing\.(Process|Pool)
        | threading\.(Thread|Timer) | _thread\.start\w+ | concurrent\.futures\.\w+Executor"""),
    ("sleep", "waits, but time does not pass during a call", r"(time|asyncio)\.sleep"),
    ("finalizer", "runs at a different time on each replica", r"weakref\.finalize"),
    ("clock", "reads the clock of one host, so a repeated call may end differently",
        r"pydantic(\.types)?\.(Past|Future)Date(time)?"),
    ("random", "uses a generator that is not replicated", r"""numpy\.random\.(?!default_rng$)[a-z_]+
        | torch\.(rand\w*|normal|bernoulli|multinomial)"""),
    ("random", "draws other random numbers on each replica", r"""bcrypt\.gensalt
        | (uuid_utils(\.compat)?|fastuuid)\.uuid[14678] | ssl\.RAND_bytes
        | cryptography\.hazmat\.primitives\.asymmetric\.[\w.]+\.generate(_private_key)?"""),
]  # fmt: skip
PROXY_FUNCTIONS = r"concoord\.(connect|Session|(aio\.)?proxy_for)"
PROXY_MODULES = r"concoord\.(proxy|aio)\.[\w.]+"
UNPICKLABLE = r"""threading\.(R?Lock|Condition|Event|\w*Semaphore|Barrier|local) | queue\.\w*Queue
    | weakref\.(ref|proxy|Weak\w+) | open | memoryview | types\.MappingProxyType"""
CONTAINERS = r"collections\.defaultdict | functools\.partial"
MUTABLE = r"list | dict | set | bytearray | (collections|itertools)\.\w+"
STORING_METHODS = r"append(left)? | add | insert | setdefault | put"
CHANGING_METHODS = rf"""{STORING_METHODS} | extend(left)? | (\w+_)?update | pop(left|item)? | remove
    | discard | clear | sort | reverse | rotate | subtract | move_to_end"""
CHANGING_FUNCTIONS = r"next | (set|del)attr | heapq\.heap\w+ | bisect\.insort\w* | random\.shuffle"
CHANGING_CALLS = r"""concoord\.(remove(_self)? | fencing_token | emit | call_later | call_when_lost
    | call_at | cancel_later)"""
SECRETS = r"secrets\.(token_\w+|choice|randb\w+) | os\.urandom"
PICKLE_HOOKS = (SNAPSHOT, "__getstate__", "__reduce__", "__reduce_ex__")

Fault = tuple[str, str]
"""The name of a rule, and the problem."""


def faults(program: Program, node: ast.AST) -> Iterator[Fault]:
    """Yield the problems of one syntax node. The caller examines its children separately."""
    yield from _check_name(program, node)
    if isinstance(node, ast.FunctionDef) and node.name == "__del__":
        yield "finalizer", "__del__ runs at a different time on each replica"
    # Code outside functions runs once, at the import, so it may change global values.
    if isinstance(node, ast.expr) and program.enclosing(node, FUNCTIONS):
        yield from _check_readonly(program, node)
        if path := changed_path(program, node):
            yield from _check_shared(program, node, path)
            yield from _check_stored(program, node, path)


def changes_decimal_context(program: Program, node: ast.AST) -> bool:
    """Return whether a node in a function changes the context that all later calls use."""

    def calls(function: str, parts: Sequence[ast.AST]) -> bool:
        called = (program.resolve(it.func) for it in parts if isinstance(it, ast.Call))
        return f"decimal.{function}" in called

    blocks = [it.context_expr for block in program.enclosing(node, ast.With) for it in block.items]
    if not program.enclosing(node, FUNCTIONS) or calls("localcontext", blocks):
        return False
    owners = [value_of(program, it) for it in changed_path(program, node)[:-1]]
    return calls("setcontext", [node]) or calls("getcontext", owners)


def draws_known_secret(program: Program, node: ast.AST, *, has_default: bool) -> bool:
    """Return whether a node draws a secret in code that runs before the cluster exists."""
    if not isinstance(node, ast.Call) or not matches(SECRETS, program.resolve(node.func)):
        return False
    functions = program.enclosing(node, FUNCTIONS)
    if not functions:
        return True
    return has_default and functions[0] in program.members(program.classes, "__init__")


def assignments(classes: Sequence[ast.AST], name: str) -> Iterator[ast.AST]:
    """Yield the statements `self.name = ...` of some classes."""
    for node in (node for cls in classes for node in ast.walk(cls)):
        if isinstance(node, (ast.Assign, ast.AnnAssign)) and any(
            isinstance(each, ast.Attribute) and each.attr == name and type(each.ctx) is ast.Store
            for each in ast.walk(node)
        ):
            yield node


def _check_name(program: Program, node: ast.AST) -> Iterator[Fault]:
    if isinstance(node, ast.alias) and program.enclosing(node, FUNCTIONS):
        return  # its uses are reported
    name = program.resolve(node)
    if not name and isinstance(node, ast.Attribute):
        owner = value_of(program, node.value)
        cls = program.resolve(owner.func) if isinstance(owner, ast.Call) else ""
        name = f"{cls}().{node.attr}" if cls else f".{node.attr}"
    for rule, problem, pattern in NAMES:
        if name and matches(pattern, name):
            yield rule, f"{name} {problem}"
    if _reads_numpy_clock(program, node):
        yield "clock", f"{ast.unparse(node)} reads the clock of one host"
    if matches(PROXY_FUNCTIONS, name) or _is_proxy(name):
        yield "network", f"{name} calls a cluster, which a method can't do"


def _reads_numpy_clock(program: Program, node: ast.AST) -> bool:
    match node:
        case ast.Call(function, [ast.Constant("now" | "today"), *_]):
            return program.resolve(function) == "numpy.datetime64"
    return False


def _is_proxy(name: str) -> bool:
    """Return whether a full name stands for a proxy or its class. It imports no user's module."""
    module, _, attribute = name.rpartition(".")
    value: Any = getattr(sys.modules.get(module), "__dict__", {}).get(attribute)
    if matches(PROXY_MODULES, name):
        # A method may import the module itself, and classes are created at their first use.
        with contextlib.suppress(ImportError, AttributeError, ValueError):
            value = pkgutil.resolve_name(name)
    # Not `isinstance`, which would run the code of lazy objects.
    cls = value if issubclass(type(value), type) else type(value)
    # No proxy for asyncio exists before its module is imported, and that import is slow.
    aio = sys.modules.get("concoord._client.aio")
    bases = (proxy.Proxy, aio.Proxy) if aio else proxy.Proxy
    return issubclass(cls, bases) and module != "concoord"


def _check_readonly(program: Program, node: ast.expr) -> Iterator[Fault]:
    for method in program.enclosing(node, ast.FunctionDef):
        marks = map(program.resolve, method.decorator_list)
        if "concoord.readonly" in marks and _changes_self(program, node, {method}):
            yield "readonly", f"{method.name} is marked @readonly, but changes the object"
        elif method.name == GUARDS_HOOK and _changes_self(program, node, {method}):
            yield "guard", f"{GUARDS_HOOK} must only read, but changes the object"


def _changes_self(program: Program, node: ast.AST, seen: set[ast.AST]) -> bool:
    match node:
        case ast.Call(function) if matches(CHANGING_CALLS, program.resolve(function)):
            return True
        case ast.Call(ast.Attribute(ast.Name("self"), name)):
            for method in program.members(classes_at(program, node), name):
                nodes = [] if method in seen else ast.walk(method)
                seen.add(method)
                return any(_changes_self(program, each, seen) for each in nodes)
    return any(ast.unparse(root) == "self" for root in changed_path(program, node)[:1])


def _check_shared(program: Program, node: ast.expr, path: list[ast.expr]) -> Iterator[Fault]:
    """Find changes to global variables, class attributes and default values."""
    match path:
        case [ast.Name("cls") | ast.Call(ast.Name("type")), _, *_]:
            # `__init_subclass__` runs at the import.
            methods = program.enclosing(node, ast.FunctionDef)
            is_shared = all(method.name != "__init_subclass__" for method in methods)
        case [ast.Name() as variable] if variable is node:
            # A logger that is created on demand is not state.
            used = map(program.resolve, ast.walk(program.parent[node]))
            is_shared = bool(program.resolve(node)) and "logging.getLogger" not in used
        case [ast.Name("self"), ast.Attribute(attr=name) as attribute, *_]:
            is_shared = attribute is not node and _is_class_attribute(program, node, name)
        case _:
            is_shared = any(program.find(program.resolve(part)) for part in path)
    if is_shared:
        yield "shared", f"{ast.unparse(path[-1])} changes, but belongs to the class or module"
    elif path[0] is not node:
        yield from _check_default(program, path[0])


def _is_class_attribute(program: Program, node: ast.expr, name: str) -> bool:
    classes = classes_at(program, node)
    statements = [program.parent[each] for each in program.members(classes, name)]
    is_declared = any(_is_mutable(program, getattr(each, "value", None)) for each in statements)
    return name == "__class__" or (is_declared and not any(assignments(classes, name)))


def _check_default(program: Program, value: ast.AST) -> Iterator[Fault]:
    match program.bindings(value) if isinstance(value, ast.Name) else []:
        case [ast.arg() as parameter]:
            listed = program.enclosing(parameter, ast.arguments)[0]
            parameters = [*listed.posonlyargs, *listed.args, *listed.kwonlyargs]
            defaults = [*listed.defaults, *listed.kw_defaults]
            default = dict(zip(parameters[::-1], defaults[::-1], strict=False)).get(parameter)
            if _is_mutable(program, default):
                yield "default", f"calls share the default of {parameter.arg}; snapshots omit it"


def _check_stored(program: Program, node: ast.expr, path: list[ast.expr]) -> Iterator[Fault]:
    """Check the values that a change stores in the object."""
    if ast.unparse(path[0]) != "self" or not _is_saved(program, node, path[:2][-1]):
        return
    values: list[ast.expr] = []
    match node, program.parent[node]:
        case ast.Call(ast.Attribute(attr=name), arguments), _ if matches(STORING_METHODS, name):
            values = arguments
        case _, ast.Assign(value=value) | ast.AnnAssign(value=ast.expr() as value):
            values = [value]
    for value in values:
        yield from _check_default(program, value)
        for kind in _unpicklable(program, value):
            yield "pickle", f"{ast.unparse(path[-1])} stores {kind}, which can't be pickled"


def _is_saved(program: Program, node: ast.expr, attribute: ast.expr) -> bool:
    """Return False if the class has its own format, which does not mention the attribute."""
    hooks = [
        each for name in PICKLE_HOOKS for each in program.members(classes_at(program, node), name)
    ]
    return not hooks or ast.unparse(attribute) in re.findall(r"self\.\w+", ast.unparse(hooks[0]))


def _unpicklable(program: Program, value: ast.AST) -> Iterator[str]:
    """Describe the parts of a value that can't be pickled."""
    parts: Sequence[ast.AST] = []
    match value_of(program, value):
        case ast.Lambda() as function if name := _free_variable(program, function):
            yield f"a lambda that uses the local variable {name}"
        case ast.FunctionDef() | ast.ClassDef():
            yield "a local function or class"
        case ast.GeneratorExp():
            yield "a generator"
        case ast.Call(function) if matches(UNPICKLABLE, program.resolve(function)):
            yield f"a {program.resolve(function)} object"
        case ast.Call(function) if isinstance(value_of(program, function), ast.ClassDef):
            yield "an object of a local class"
        case ast.Call(function) if _is_generator(program, function):
            yield "a generator"
        case ast.Call(function, arguments) if matches(CONTAINERS, program.resolve(function)):
            parts = arguments
        case ast.List(items) | ast.Tuple(items) | ast.Set(items) | ast.Dict(values=items):
            parts = items
    for part in parts:
        yield from _unpicklable(program, part)


def _free_variable(program: Program, function: ast.Lambda) -> str | None:
    """Return a variable of an outer function that a lambda uses."""
    outer = program.enclosing(function, FUNCTIONS)
    for name in ast.walk(function.body):
        if isinstance(name, ast.Name) and not program.resolve(name):
            scopes = [program.enclosing(it, SCOPES)[0] for it in program.bindings(name)]
            if any(scope in outer for scope in scopes):
                return name.id
    return None


def _is_generator(program: Program, function: ast.expr) -> bool:
    found = program.find(program.resolve(function))
    if isinstance(function, ast.Attribute) and ast.unparse(function.value) == "self":
        found = program.members(classes_at(program, function), function.attr)
    return any(
        isinstance(each, (ast.Yield, ast.YieldFrom)) and program.enclosing(each, FUNCTIONS) == [one]
        for one in found
        for each in ast.walk(one)
    )


def changed_path(program: Program, node: ast.AST) -> list[ast.expr]:
    """Return the path of the value that a node changes, if any."""
    match node:
        case ast.Name(ctx=ast.Store()):
            return [node]
        case ast.Attribute() | ast.Subscript() if not isinstance(node.ctx, ast.Load):
            return _path(program, node)
        case ast.Call(callee, [first, *_]) if matches(CHANGING_FUNCTIONS, program.resolve(callee)):
            return _path(program, first)
        case ast.Call(ast.Attribute(owner, name)) if matches(CHANGING_METHODS, name):
            # `Base.update(self)` does not change `Base`.
            if ast.ClassDef not in map(type, program.find(program.resolve(owner))):
                return _path(program, owner)
    return []


def _path(program: Program, node: ast.expr) -> list[ast.expr]:
    """Return the path to a value. For `self.rows[0]`: `self`, `self.rows`, `self.rows[0]`."""
    match value := value_of(program, node):
        case ast.Attribute(owner) | ast.Call(ast.Attribute(owner, "get")):
            return [*_path(program, owner), value]
        case ast.Subscript(owner, index) if type(index) is not ast.Slice or value is node:
            return [*_path(program, owner), value]
    return [node]


def value_of(program: Program, node: ast.AST) -> ast.AST:
    """Return the value of a local variable that is bound once, or else the node itself."""
    if isinstance(node, ast.Name) and not program.resolve(node):
        match [(each, program.parent[each]) for each in program.bindings(node)]:
            case [(ast.FunctionDef() | ast.ClassDef() as definition, _)]:
                return definition
            case [(_, ast.Assign(value=value, end_lineno=int(end)))] if end < node.lineno:
                return value
    return node


def classes_at(program: Program, node: ast.AST) -> list[ast.ClassDef]:
    """Return the classes that define the attributes of `self` at a node."""
    inner = program.enclosing(node, ast.ClassDef)[:1]
    return program.classes if inner and inner[0] in program.classes else inner


def _is_mutable(program: Program, value: ast.AST | None) -> bool:
    if isinstance(value, ast.Call):
        return matches(MUTABLE, program.resolve(value.func))
    return isinstance(value, (ast.List, ast.Dict, ast.Set, ast.ListComp, ast.DictComp, ast.SetComp))


def matches(pattern: str, name: str) -> bool:
    """Return whether a whole name matches a verbose pattern."""
    return re.fullmatch(pattern, name, re.VERBOSE) is not None
