//! The replicated object of the simulated clusters.

use std::sync::{Arc, LazyLock, Mutex};

use concoord_core::error::RestoreError;
use concoord_core::object::BoundCall;
use concoord_core::object::{Context, Object, Output, Reply, Restore};
use concoord_core::replica::Hosting;
use concoord_protocol::code::Code;
use concoord_protocol::fingerprint::Fingerprint;
use concoord_protocol::interface::{Interface, Method};
use concoord_protocol::value::{Exception, Value};

/// The list that clients append to. The simulation can read it directly.
pub(crate) struct List(pub(crate) Arc<Mutex<Vec<i64>>>);

pub(crate) static LIST: LazyLock<Interface> = LazyLock::new(|| {
    let methods = vec![
        Method::declared("append(self, item: int, padding: bytes = b'') -> None", false),
        Method::declared("length(self) -> int", true),
    ];
    Interface { class: "test.List".into(), doc: String::new(), methods }
});

/// Returns the classes of a replica whose worker has loaded that class.
pub(crate) fn hosted(interface: &Interface) -> Hosting {
    let code = Arc::new(Code { interfaces: vec![interface.clone()], ..Code::default() });
    Hosting { code, ..Hosting::new(&interface.class) }
}

/// Returns the classes of a replica whose program has registered the default class.
pub(crate) fn embedded<T: Object + 'static>(
    new: impl Fn() -> T + Send + Sync + 'static,
) -> Hosting {
    let hosting = Hosting::new(&new().interface().class);
    Hosting { classes: hosting.classes.clone().with(new), ..hosting }
}

/// Returns that version of a class. Its only source file contains the number.
pub(crate) fn code(interface: &Interface, version: i64) -> Code {
    Code {
        interfaces: vec![interface.clone()],
        fingerprint: Fingerprint::new([("version".into(), version.to_string())].into()).unwrap(),
        sources: [("version".into(), version.to_string().into())].into(),
    }
}

/// Returns that code as it is in another environment, which stands for a Python and its packages.
pub(crate) fn in_environment(code: Code, environment: u8) -> Code {
    let parts = code.fingerprint.parts().map(|(name, version)| (name.into(), version.into()));
    let parts = parts.chain([("Python".into(), environment.to_string())]);
    Code { fingerprint: Fingerprint::new(parts.collect()).unwrap(), ..code }
}

/// Returns the environment that this code needs; 0 for the code that a cluster starts with.
pub(crate) fn environment(code: &Code) -> u8 {
    code.fingerprint.get("Python").map_or(0, |text| text.parse().unwrap())
}

/// Returns the version of that code; 0 for the code that a cluster starts with.
pub(crate) fn version(code: &Code) -> i64 {
    code.sources.get("version").map_or(0, |text| str::from_utf8(text).unwrap().parse().unwrap())
}

impl Object for List {
    fn interface(&self) -> &'static Interface {
        &LIST
    }

    fn call(&mut self, call: &BoundCall<'_>, _: &mut Context<'_>) -> Result<Reply, Exception> {
        match call.value(0) {
            Some(Value::Int(item)) => {
                let mut list = self.0.lock().unwrap();
                list.push(*item);
                Ok(Reply::Value(Value::Int(list.len() as i64 - 1)))
            }
            _ => Err(Exception::builtin("TypeError", "an int is appended")),
        }
    }

    fn query(&self, _: &BoundCall<'_>) -> Result<Output, Exception> {
        Ok(Value::Int(self.0.lock().unwrap().len() as i64).into())
    }
}

impl Restore for List {
    fn snapshot(&self) -> Vec<u8> {
        self.0.lock().unwrap().iter().flat_map(|item| item.to_le_bytes()).collect()
    }

    fn restore(&mut self, snapshot: &[u8]) -> Result<(), RestoreError> {
        *self.0.lock().unwrap() =
            snapshot.chunks(8).map(|item| i64::from_le_bytes(item.try_into().unwrap())).collect();
        Ok(())
    }
}
