"""The rules of `concoord check`. `docs/reference/check.md` describes them.

No rule covers Python's time, random numbers or UUIDs: workers make them deterministic. The rules
that look at several places of a class are in `check_state`, and the rules that refuse code are in
`concoord._host.check`.
"""

from __future__ import annotations

import ast
import contextlib
import pkgutil
import re
import sys
from typing import TYPE_CHECKING, Any

from concoord._client import proxy
from concoord._host.check import refusal
from concoord._host.check.changes import STORING_METHODS, changed_path
from concoord._host.check.program import FUNCTIONS, SCOPES, matches, value_of
from concoord._host.code import signatures
from concoord._host.state.serializer import RESTORE, SNAPSHOT

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

    from concoord._host.check.program import Fault, Program

REMEDIES = {
    "index": "Name attributes that the object stores, and that hold keys or None.",
    "host": "Get the value in the client, and pass it as an argument.",
    "clock": "Use datetime.now(), which is the same on all replicas, and compare with it yourself.",
    "address": "Identify objects by a counter or by uuid.uuid4().",
    "order": "Use a list or a dict, sort the items, or give their class __eq__ and __hash__.",
    "random": "Use random, secrets, uuid or numpy.random.default_rng(), or get it in the client.",
    "lookup": "Use .get(key, default), which adds no key.",
    "file": "Use the file in the client, and pass its contents as an argument or a result.",
    "network": "Use the network and proxies in the client, and pass the outcome as an argument.",
    "process": "Do the work in the method itself, or in the client.",
    "sleep": "Use concoord.call_later, or sleep in the client.",
    "finalizer": "Clean up in an ordinary method, which concoord.call_when_lost can call.",
    "atomic": "Add @concoord.atomic to the method that the client or timer calls.",
    "pickle": f"Store plain data, or omit the value with both {SNAPSHOT} and {RESTORE}.",
    "constructor": "Fix this error. The constructor must work without arguments.",
    "secret": "Generate the value in a method, for example when it is first needed.",
    "keys": "If its steps need job.step_key, use a Schedule, or a key from your own data.",
    "lost": "Use concoord.call_when_lost, which costs other objects nothing.",
    "decimal": "Use `with decimal.localcontext()`, or set the context at the top of the module.",
    **refusal.REMEDIES,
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
SECRETS = r"secrets\.(token_\w+|choice|randb\w+) | os\.urandom"
PICKLE_HOOKS = (SNAPSHOT, "__getstate__", "__reduce__", "__reduce_ex__")


def faults(program: Program, node: ast.AST) -> Iterator[Fault]:
    """Yield the problems of one syntax node. The caller examines its children separately."""
    yield from _check_name(program, node)
    if isinstance(node, ast.FunctionDef) and node.name == "__del__":
        yield "finalizer", "__del__ runs at a different time on each replica"
    if isinstance(node, ast.expr) and (path := changed_path(program, node)):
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


def draws_known_secret(program: Program, node: ast.AST) -> bool:
    """Return whether a node draws a secret in code that runs before the cluster exists."""
    if not isinstance(node, ast.Call) or not matches(SECRETS, program.resolve(node.func)):
        return False
    return not program.enclosing(node, FUNCTIONS)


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
        for kind in _unpicklable(program, value):
            yield "pickle", f"{ast.unparse(path[-1])} stores {kind}, which can't be pickled"


def _is_saved(program: Program, node: ast.expr, attribute: ast.expr) -> bool:
    """Return False if the class has its own format, which does not mention the attribute."""
    hooks = [
        each for name in PICKLE_HOOKS for each in program.members(program.classes_at(node), name)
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
        found = program.members(program.classes_at(function), function.attr)
    return any(
        isinstance(each, (ast.Yield, ast.YieldFrom)) and program.enclosing(each, FUNCTIONS) == [one]
        for one in found
        for each in ast.walk(one)
    )
