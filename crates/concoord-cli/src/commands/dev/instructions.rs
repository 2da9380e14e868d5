//! What `concoord dev` prints when its cluster is ready.

use std::collections::BTreeSet;
use std::iter;
use std::net::SocketAddr;

use concoord::{Interface, Method};
use concoord_auth::Token;
use concoord_core::builtin::counter;

use concoord_protocol::classes::READY_MADE;
use concoord_protocol::operation::Operation;

use super::dev_cluster::DevCluster;

/// The names in lower case that a variable of the example can't have.
const RESERVED: &str = "and as assert async await break class concoord continue db def del elif \
                        else except finally for from global help if import in is lambda nonlocal \
                        not or pass raise return try while with yield";

/// Returns the text for a cluster of these classes.
pub(super) fn instructions(
    cluster: &DevCluster,
    interfaces: &[Interface],
    gateway: SocketAddr,
    token: &Token,
) -> String {
    let classes = Vec::from_iter(interfaces.iter().map(|it| it.class.as_str())).join(", ");
    let urls = Vec::from_iter(cluster.etcd_addresses.iter().map(|it| format!("http://{it}")));
    let etcd =
        if urls.is_empty() { String::new() } else { format!("etcd:     {}\n", urls.join(",")) };
    let running = match cluster.data_dir {
        Some(_) => format!("One replica of {classes} is"),
        None => format!("Three replicas of {classes} are"),
    };
    let stops = match &cluster.data_dir {
        Some(folder) => format!("the replica. Its data stays in {}", folder.display()),
        None => "the replicas and deletes their data".into(),
    };
    // A call may wait at a breakpoint.
    let timeout = if cluster.terminal.is_some() { ", timeout=\"24h\"" } else { "" };
    format!(
        "{running} running. Paste this into Python, in this folder:

import concoord
db = concoord.open(\"{bootstrap}\"{timeout})
{examples}

Console:  http://{gateway}/#token={token}
{etcd}Key file: {key_file}

To add a class, run `{upgrade} module.Class` in this folder.
Ctrl-C stops {stops}.",
        bootstrap = cluster.bootstrap(),
        examples = examples(interfaces).join("\n"),
        token = *token.to_text(),
        key_file = cluster.key_file().display(),
        upgrade = cluster.upgrade_command(),
    )
}

/// Returns Python code for each class that uses an object and changes nothing but a counter.
fn examples(interfaces: &[Interface]) -> Vec<String> {
    let mut taken: BTreeSet<String> = RESERVED.split(' ').map(String::from).collect();
    let example = |interface: &Interface| {
        let mut variable = interface.class_name().to_lowercase();
        while !taken.insert(variable.clone()) {
            variable.push('_');
        }
        let (module, class) = interface.class.rsplit_once('.').unwrap_or_default();
        let module = if module.starts_with("concoord.object.") { "concoord.proxy" } else { module };
        let call = example_call(&variable, interface);
        format!("from {module} import {class}\n{variable} = db.get({class})\n{call}")
    };
    interfaces.iter().map(example).collect()
}

fn example_call(variable: &str, interface: &Interface) -> String {
    if let Some(create) = interface.methods.iter().find(|it| it.name == Operation::Create.method())
    {
        let required = create.parameters.iter().filter(|it| it.default.is_none());
        let arguments =
            Vec::from_iter(iter::once(variable).chain(required.map(|it| it.name.as_str())));
        let arguments = arguments.join(", ");
        return format!("concoord.exists({variable})  # only after concoord.create({arguments})");
    }
    let needs_no_arguments = |method: &&Method| {
        !method.name.starts_with('_') && method.parameters.iter().all(|it| it.default.is_some())
    };
    let mut methods = interface.methods.iter().filter(needs_no_arguments);
    match methods.find(|method| method.read_only) {
        _ if interface.class == counter::CLASS => format!("{variable}.increment_and_get()"),
        // The proxy of a ready-made class has other methods than the class.
        Some(method) if !READY_MADE.contains(&interface.class.as_str()) => {
            format!("{variable}.{}()", method.name)
        }
        _ => format!("help({variable})"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_class_gets_a_variable_of_its_own_that_is_no_keyword() {
        let interfaces = ["a.Room", "b.Room", "a.Class"]
            .map(|class| Interface { class: class.into(), ..Interface::default() });
        let expected = [
            "from a import Room\nroom = db.get(Room)\nhelp(room)",
            "from b import Room\nroom_ = db.get(Room)\nhelp(room_)",
            "from a import Class\nclass_ = db.get(Class)\nhelp(class_)",
        ];
        assert_eq!(examples(&interfaces), expected);
    }
}
