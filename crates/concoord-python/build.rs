//! Writes the type stubs of `concoord.proxy` and `concoord.aio`, with a proxy class for each class
//! in `built_in.pyi`.
//!
//! The stubs are generated because Python's types can't express "each of these classes, but as a
//! proxy". Type checkers and maturin need the stubs inside the package, so they are written there
//! and not to `OUT_DIR`. Git ignores them.

use std::fs::{self, File};
use std::io::{self, Write};

const DECLARATIONS: &str = "../concoord-protocol/src/builtin/built_in.pyi";

const NOTICE: &str = "# `build.rs` writes this file from `built_in.pyi`. Do not edit it.\n# fmt: off\n# ruff: noqa\n";

const PROXY: &str = r#""""The proxies of the built-in objects. `concoord.object` has the types of their methods."""

from concoord import Proxy
from concoord import object as objects
from concoord._client.lock_proxy import Holder
from concoord.object import _K, _T, _V
from concoord.proxy.jobs import Jobs as Jobs
from concoord.proxy.ratelimiter import RateLimiter as RateLimiter
from concoord.proxy.schedule import Schedule as Schedule
"#;

const AIO: &str = r#""""The proxies for asyncio."""

from collections.abc import AsyncIterator, Callable
from typing import Any, Generic, overload

from typing_extensions import Never

from concoord._client.aio import Holder, Proxy, Watch
from concoord._client.session import AsyncSession as Session
from concoord._client.aio_classes import AnyProxy, proxy_for
from concoord._base.duration import Duration
from concoord._client.opening import open_for_asyncio
from concoord._client.awaited_proxy import AwaitedProxy, call
from concoord.aio.jobs import Jobs as Jobs
from concoord.aio.ratelimiter import RateLimiter as RateLimiter
from concoord.aio.schedule import Schedule as Schedule
from concoord.object import _D, _K, _T, _V

__all__ = ["AwaitedProxy", "Holder", "Proxy", "Session", "Watch", "call", "proxy_for"]

open = open_for_asyncio

Bank: type[AnyProxy]
BinaryTree: type[AnyProxy]
JobManager: type[AnyProxy]
MeshMembership: type[AnyProxy]
NameserverCoord: type[AnyProxy]
Stack: type[AnyProxy]
"#;

/// The methods that are left out of the stubs for asyncio. Python can't await them, or the proxy
/// inherits them from its base class.
const NOT_AWAITED: [&str; 7] =
    ["__init__", "__repr__", "__str__", "__len__", "__contains__", "__enter__", "__exit__"];

fn main() -> io::Result<()> {
    println!("cargo::rerun-if-changed={DECLARATIONS}");
    let declarations = fs::read_to_string(DECLARATIONS)?;
    let (mut proxy, mut aio) = (PROXY.to_owned(), AIO.to_owned());
    let mut held = vec!["_Held"];
    for class in declarations.split("\nclass ").skip(1) {
        let (header, body) = class.split_once(':').expect("a class has a body");
        let (name, base) = header.trim_end_matches(')').split_once('(').unwrap_or((header, ""));
        let is_held = held.contains(&base);
        if is_held {
            held.push(name);
        }
        if !name.starts_with('_') {
            let variables = base.find('[').map_or("", |start| &base[start..]);
            let base = if is_held { "Holder" } else { "Proxy" };
            proxy += &format!("\nclass {name}({base}, objects.{name}{variables}): ...\n");
        }
        let bases = match base {
            _ if name == "_Held" => "Holder".to_owned(),
            "" => "Proxy".to_owned(),
            _ if base.starts_with("Generic[") => format!("Proxy, {base}"),
            _ => base.to_owned(),
        };
        aio += &format!("\nclass {name}({bases}):{}\n", asyncio_body(body).trim_end());
    }
    write("../../python/concoord/proxy/__init__.pyi", &proxy)?;
    write("../../python/concoord/aio/__init__.pyi", &aio)
}

/// Returns the body of a class for asyncio: methods and properties are awaited calls there, and
/// `async for` replaces `for`.
fn asyncio_body(body: &str) -> String {
    let mut is_kept = true;
    let lines = body.split_inclusive('\n').filter_map(|line| {
        if let Some(rest) = line.strip_prefix("    def __iter__(self) -> ") {
            is_kept = true;
            Some(format!("    def __aiter__(self) -> Async{rest}"))
        } else if let Some(rest) = line.strip_prefix("    def ") {
            is_kept = !NOT_AWAITED.contains(&rest.split('(').next().unwrap_or_default());
            is_kept.then(|| format!("    async def {rest}"))
        } else if line.starts_with("    @") || line.starts_with("    #") {
            (line.trim() == "@overload").then(|| line.to_owned())
        } else {
            is_kept.then(|| line.to_owned())
        }
    });
    lines.collect()
}

fn write(path: &str, stubs: &str) -> io::Result<()> {
    // Cargo runs this script again if the file is missing, or newer than the last run.
    println!("cargo::rerun-if-changed={path}");
    let mut file = File::create(path)?;
    write!(file, "{NOTICE}{stubs}")?;
    file.set_modified(fs::metadata(DECLARATIONS)?.modified()?)
}
