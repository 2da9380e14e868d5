"""JSON schemas: which values they allow, and how the schemas of classes are named."""

from __future__ import annotations

import json
import re
from typing import Any

Schema = dict[str, Any]

TYPES = {
    "null": "null",
    "boolean": "a boolean",
    "integer": "an integer",
    "number": "a number",
    "string": "a string",
    "array": "an array",
    "object": "an object",
}
"""The types of JSON, each with its name in a message."""

_TYPE_OF: dict[type, str] = {
    type(None): "null",
    bool: "boolean",
    int: "integer",
    float: "number",
    str: "string",
    list: "array",
    dict: "object",
}

_TAKEN = ("Session", "Problem")
"""The names of the schemas that the gateway has itself."""

_REFERENCE = r'(?<!\\)"(#/\d+/([^"]+))"'


def type_of(value: object) -> str | None:
    """Return the JSON type of a value, or `None` if it came in a form with `$`."""
    return "integer" if type(value) is float and value.is_integer() else _TYPE_OF.get(type(value))


def expected(what: str, value: object) -> str:
    """Return the message for a value of another type."""
    given = TYPES.get(type_of(value) or "") or f"a value of type {type(value).__name__}"
    return f"expected {what}, not {given}"


def names_of(types: set[str]) -> str:
    """Return the names of JSON types for a message."""
    types = types - {"integer"} if "number" in types else types
    return " or ".join(name for each, name in reversed(TYPES.items()) if each in types)


class Definitions(dict[str, Schema]):
    """The schemas that others refer to. A reference is `#/NUMBER/NAME` until they are published."""

    def prefix(self) -> str:
        """Return the beginning of references that no definition has yet."""
        return f"#/{len(self)}/"

    def reserve(self, name: str) -> str:
        """Return a new reference, whose schema may be set later."""
        reference = self.prefix() + name
        self[reference] = {}
        return reference

    def alternatives(self, schema: Schema) -> list[Schema]:
        """Return the schemas without references and unions, of which a value must fit one."""
        found, seen, open_ = [], set(), [schema]
        while open_:
            each = open_.pop()
            if "$ref" in each:
                open_ += [] if each["$ref"] in seen else [self.get(each["$ref"], {})]
                seen.add(each["$ref"])
            elif parts := each.get("anyOf") or each.get("oneOf") or each.get("allOf"):
                open_ += (it if isinstance(it, dict) else {} for it in reversed(parts))
            else:
                found.append(each)
        return found

    def types(self, schema: Schema) -> set[str]:
        """Return the JSON types that a schema allows."""
        found: set[str] = set()
        for each in self.alternatives(schema):
            named = each.get("type", TYPES)
            found.update([named] if isinstance(named, str) else named)
        return found | {"integer"} if "number" in found else found

    def item(self, schema: Schema) -> Schema | None:
        """Return the schema of the items, if the schema allows only null and one kind of list."""
        lists = [it for it in self.alternatives(schema) if it.get("type") != "null"]
        is_list = len(lists) == 1 and lists[0].get("type") == "array"
        return lists[0].get("items", {}) if is_list and "prefixItems" not in lists[0] else None

    def publish(self, arguments: Any, results: Any) -> tuple[Any, Any, dict[str, Schema]]:
        """Return two structures with references for OpenAPI, and the components that they use.

        Definitions with the same name and content become one component. If a class has another
        schema in results than in arguments, that one gets the suffix `Result`.
        """
        texts = {reference: json.dumps(self[reference]) for reference in self}
        contents: dict[str, object] = dict.fromkeys(_TAKEN)
        names: dict[str, str] = {}
        for part, suffix in (arguments, ""), (results, "Result"):
            for reference in _reached(json.dumps(part), texts):
                content = _content(reference, texts)
                stem = re.sub(r"[^A-Za-z0-9_-]", "_", reference.split("/", 2)[2])
                numbered = (f"{stem}{suffix}{number}" for number in range(2, len(texts) + 3))
                for name in stem, stem + suffix, *numbered:
                    if contents.setdefault(name, content) == content:
                        names.setdefault(reference, name)
                        break

        def published(text: str) -> Any:
            def replace(found: re.Match[str]) -> str:
                name = names.get(found[1])
                return found[0] if name is None else f'"#/components/schemas/{name}"'

            return json.loads(re.sub(_REFERENCE, replace, text))

        components = {name: published(texts[reference]) for reference, name in names.items()}
        return published(json.dumps(arguments)), published(json.dumps(results)), components


def _reached(text: str, texts: dict[str, str]) -> list[str]:
    """Return the definitions that a JSON text refers to, also through others."""
    found: dict[str, None] = {}
    open_ = [text]
    while open_:
        for reference, _ in re.findall(_REFERENCE, open_.pop()):
            if reference in texts and reference not in found:
                found[reference] = None
                open_.append(texts[reference])
    return list(found)


def _content(reference: str, texts: dict[str, str]) -> frozenset[tuple[str, str]]:
    """Return what a definition says, without the numbers of its references."""
    reached = _reached(f'"{reference}"', texts)
    named = [(it.split("/", 2)[2], re.sub(_REFERENCE, r'"\2"', texts[it])) for it in reached]
    return frozenset([*named, ("", named[0][1])])
