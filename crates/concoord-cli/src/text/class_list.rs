//! Names the classes of a cluster or a folder in one line.

/// Maximum number of classes in the line that describes the cluster.
const CLASSES_SHOWN_MAX: usize = 6;

/// Names the first classes that are not built in, beginning with the default class. A built-in default
/// class is named only if the cluster has no others, since a cluster from a folder never uses it.
pub(crate) fn classes_in_words(default: &str, own: &[String]) -> String {
    let default =
        if own.is_empty() || own.iter().any(|class| class == default) { default } else { "" };
    let others = own.iter().map(String::as_str).filter(|class| *class != default);
    let mut all = std::iter::once(default).chain(others).filter(|class| !class.is_empty());
    let shown = Vec::from_iter(all.by_ref().take(CLASSES_SHOWN_MAX)).join(", ");
    match all.count() {
        0 if shown.is_empty() => "only built-in classes".into(),
        0 => shown,
        more => format!("{shown} and {more} more"),
    }
}
