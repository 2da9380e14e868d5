//! Writes the stubs of `concoord.proxy` and `concoord.aio`, with a class for each class of
//! `built_in.pyi`.
//!
//! Python's types can't express "each of these classes, but as a proxy". Type checkers and maturin
//! need the stubs inside the package, so they go there and not to `OUT_DIR`. Git ignores them.

use std::fs::{self, File};
use std::io::{self, Write};

const DECLARATIONS: &str = "../concoord-protocol/src/builtin/built_in.pyi";

const NOTICE: &str =
    "# `build.rs` writes this file from `built_in.pyi`. Do not edit it.\n# fmt: off\n";

const PROXY: &str = r#""""The proxies of the built-in objects. `concoord.object` has the types of their methods."""

from concoord import Proxy
from concoord import object as objects
from concoord._client.lock_proxy import Holder
"#;

const AIO: &str = r#""""The proxies for asyncio. `concoord.object` has the types of their methods."""
# mypy: disable-error-code="misc, override"
# Only differences from `concoord.object` are listed.

from collections.abc import AsyncIterator
from typing import Any

from concoord import object as objects
from concoord._client.aio import Holder, Proxy, Watch

__all__ = ["Holder", "Proxy", "Watch", "proxy_for"]

def proxy_for(cls: type) -> Any:
    """Create the asyncio proxy class of a class."""
"#;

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
            let base = if is_held { "Holder" } else { "Proxy" };
            let header = format!("\nclass {name}({base}, objects.{name}):");
            proxy += &format!("{header} ...\n");
            let differences = asyncio_differences(body);
            let body = if differences.is_empty() { " ..." } else { &differences };
            aio += &format!("{header}{body}\n");
        }
    }
    write("python/concoord/proxy/__init__.pyi", &proxy)?;
    write("python/concoord/aio/__init__.pyi", &aio)
}

/// Returns the methods that only a proxy for asyncio has: properties are awaited calls there, and
/// `async for` replaces `for`.
fn asyncio_differences(body: &str) -> String {
    let signatures = |start| {
        let rests = body.split(start).skip(1);
        rests.map(|rest| rest.split_once(':').expect("a method has a body").0)
    };
    let properties = signatures("@property\n    def ").map(|it| format!("async def {it}"));
    let iterators =
        signatures("def __iter__(self) -> ").map(|it| format!("def __aiter__(self) -> Async{it}"));
    properties.chain(iterators).map(|signature| format!("\n    {signature}: ...")).collect()
}

fn write(path: &str, stubs: &str) -> io::Result<()> {
    // Cargo runs this script again if the file is missing, or newer than the last run.
    println!("cargo::rerun-if-changed={path}");
    let mut file = File::create(path)?;
    write!(file, "{NOTICE}{stubs}")?;
    file.set_modified(fs::metadata(DECLARATIONS)?.modified()?)
}
