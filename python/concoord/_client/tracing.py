"""Spans for OpenTelemetry, if the program has imported and configured it. This never imports it."""

from __future__ import annotations

import contextlib
import enum
import functools
import importlib
import os
import sys
from typing import TYPE_CHECKING, Any

from concoord._base.block import open_block
from concoord._concoord import __version__

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from concoord._concoord import Client

API = "opentelemetry.trace"
HEADERS = "traceparent", "tracestate"

_NO_SPAN = contextlib.nullcontext()
_tracer: Any = None


class Conventions(enum.Enum):
    """Which of OpenTelemetry's naming conventions the attributes of a span follow.

    Each value is a word in `OTEL_SEMCONV_STABILITY_OPT_IN`. The first member named there is used.
    """

    BOTH = "rpc/dup"
    STABLE = "rpc"
    OLD = None
    """The conventions up to version 1.37, plus the attribute `rpc.system.name`."""


def is_on() -> bool:
    """Return whether the program has set a provider of tracers. It can do that only once."""
    global _tracer
    if _tracer is None and hasattr(api := sys.modules.get(API), "get_tracer_provider") and api:
        provider = api.get_tracer_provider()
        if not isinstance(provider, api.ProxyTracerProvider):
            disabled = os.environ.get("OTEL_PYTHON_DISABLED_INSTRUMENTATIONS", "").split(",")
            is_wanted = "concoord" not in map(str.strip, disabled)
            _tracer = is_wanted and provider.get_tracer("concoord", __version__)
    return bool(_tracer)


def span(
    name: str, kind: str, facts: dict[str, str] | None = None, parent: str | None = None
) -> Any:
    """Return a context manager. `parent` is a result of `context`, in place of the current span."""
    if not is_on():
        return _NO_SPAN
    above = None
    if parent is not None:
        above = _propagator().extract(dict(zip(HEADERS, parent.split("\n"), strict=False)))
    return _tracer.start_as_current_span(name, above, sys.modules[API].SpanKind[kind], facts)


def context() -> str:
    """Return the current span as a text, or an empty one. Baggage is left out."""
    headers: dict[str, str] = {}
    if is_on():
        _propagator().inject(headers)
    return "\n".join(headers[it] for it in HEADERS if it in headers)


def calls_of(client: Client, class_name: str) -> Callable[..., Any]:
    """Return a function that calls `client.call` in a span.

    If the program has not imported OpenTelemetry, return `client.call` itself, which is faster.
    """

    def call(method: str, /, *args: Any, **kwargs: Any) -> Any:
        if not is_on() or open_block() is not None:
            return client.call(method, *args, **kwargs)
        with _call_span(client, class_name, method):
            return client.call(method, *args, **kwargs)

    return call if API in sys.modules else client.call


async def awaited(
    client: Client, class_name: str, method: str, call: Callable[[], Awaitable[Any]]
) -> Any:
    """Make the call of an asyncio proxy in a span."""
    with _call_span(client, class_name, method):
        return await call()


def _call_span(client: Client, class_name: str, method: str) -> Any:
    facts = {"rpc.system.name": "concoord", "concoord.object": client.name}
    conventions = _conventions()
    if conventions is not Conventions.STABLE:
        facts |= {"rpc.system": "concoord", "rpc.service": class_name, "rpc.method": method}
    if conventions is not Conventions.OLD:
        facts["rpc.method"] = f"{class_name}/{method}"
    return span(f"{class_name.rpartition('.')[2]}/{method}", "CLIENT", facts)


@functools.cache
def _conventions() -> Conventions:
    chosen = {it.strip() for it in os.environ.get("OTEL_SEMCONV_STABILITY_OPT_IN", "").split(",")}
    return next((it for it in Conventions if it.value in chosen), Conventions.OLD)


def _propagator() -> Any:
    module = importlib.import_module(f"{API}.propagation.tracecontext")
    return module.TraceContextTextMapPropagator()
