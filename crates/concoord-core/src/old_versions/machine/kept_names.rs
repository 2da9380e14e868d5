//! Before cluster version 6, a short name in the paths of the gateway stayed with the class that had it
//! first. The catalog has noted those classes, so they are a part of old states and of old results.

use concoord_protocol::classes::Interfaces;
use concoord_protocol::version::Version;

use crate::machine::catalog::Catalog;
use crate::machine::state::State;

/// Notes in `next`, the catalog after an upgrade, each class whose short name would go to another class.
pub(crate) fn fill(next: &mut Catalog, state: &State, is_built_in: impl Fn(&str) -> bool) {
    if state.view.version >= Version::V6 {
        return;
    }
    next.kept.clear();
    let before = state.catalog.interfaces();
    let after = next.interfaces();
    let names = before.all().map(|it| &it.class).chain(before.renamed.keys());
    let kept = names.map(|name| short(name)).filter_map(|name| {
        let class = after.get(first_class(&before, name)?)?.class.as_str();
        let is_taken = first_class(&after, name).is_some_and(|first| first != class);
        // This release may have built-in classes that the cluster version lacks.
        let exists = is_built_in(class) || after.own.iter().any(|it| it.class == class);
        (is_taken && exists && fits(&after, class, name)).then(|| (name.into(), class.into()))
    });
    next.kept = kept.collect();
}

/// Returns the present name of the class that a short name meant.
fn first_class<'a>(classes: &'a Interfaces, name: &str) -> Option<&'a str> {
    let found = classes.get(name).or_else(|| match classes.kept.get(name) {
        Some(class) => classes.get(class),
        None => classes.all().find(|it| fits(classes, &it.class, name)),
    });
    found.map(|it| it.class.as_str())
}

/// Whether a present or former name of the class ends with this short name.
fn fits(classes: &Interfaces, class: &str, name: &str) -> bool {
    std::iter::once(class).chain(classes.former_names(class)).any(|it| short(it) == name)
}

fn short(class: &str) -> &str {
    class.rsplit('.').next().unwrap_or(class)
}
