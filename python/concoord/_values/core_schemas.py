"""Walks through the core schemas of pydantic."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

Schema = dict[str, Any]

CHILDREN = frozenset({
    "schema", "items_schema", "keys_schema", "values_schema", "choices", "steps", "lax_schema",
    "strict_schema", "python_schema", "fields", "extras_schema", "extras_keys_schema",
    "arguments_schema", "definitions",
})  # fmt: skip
"""The keys of a schema under which it has others."""


def map_under(convert: Callable[[Schema], Any], key: str, value: Any) -> Any:
    """Convert the schemas under a key. There may be labels and names among them."""
    if isinstance(value, (list, tuple)):
        return type(value)(map_under(convert, "", each) for each in value)
    if not isinstance(value, dict):
        return value
    if key in {"fields", "choices"}:
        return {name: map_under(convert, "", each) for name, each in value.items()}
    return convert(value)


def all_in(schema: Schema) -> Iterator[Schema]:
    """Yield a schema and all that it contains."""
    pending = [schema]
    while pending:
        yield (each := pending.pop())
        for key in [key for key in each if key in CHILDREN]:
            map_under(pending.append, key, each[key])
