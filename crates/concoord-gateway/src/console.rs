//! The files of the console. They are part of the program, and need no token.

use crate::reply::{self, HttpReply};

macro_rules! files {
    ($($name:literal,)*) => {
        &[$(($name, include_str!(concat!("../console/", $name)))),*]
    };
}

/// The name and the content of each file.
const FILES: &[(&str, &str)] = files![
    "addresses.js",
    "cells.js",
    "classes.js",
    "console.css",
    "console.js",
    "dead_jobs.js",
    "dom.js",
    "edit.js",
    "feed.js",
    "format.js",
    "forms.js",
    "gateway.js",
    "history.js",
    "icon.svg",
    "index.html",
    "indexes.js",
    "inputs.js",
    "job.js",
    "members.js",
    "notation.js",
    "object.js",
    "overview.js",
    "pager.js",
    "parties.js",
    "plots.js",
    "position.js",
    "queues.js",
    "quotas.js",
    "records.js",
    "related.js",
    "search.js",
    "sending.js",
    "setting.js",
    "similar_names.js",
    "table.js",
    "timeline.js",
    "token.js",
    "tree.js",
    "values.js",
    "widgets.js",
    "worker.js",
];

/// What the console must know before it has a token.
#[derive(Clone, Copy)]
pub(crate) struct Setting {
    /// Whether the user signs in with the link of `concoord console`, and not with a token.
    pub(crate) has_owner: bool,
    /// Whether the data is in a folder, and not in a cluster.
    pub(crate) is_folder: bool,
}

/// Returns the file at the path of a request.
pub(crate) fn file(path: &str, setting: Setting) -> Option<HttpReply> {
    let wanted = if path == "/" { "index.html" } else { path.strip_prefix('/')? };
    let (name, content) = FILES.iter().find(|(name, _)| *name == wanted)?;
    let content_type = match name.rsplit_once('.')?.1 {
        "html" => return Some(reply::whole("text/html; charset=utf-8", page(content, setting))),
        "css" => "text/css",
        "svg" => "image/svg+xml",
        _ => "text/javascript",
    };
    Some(reply::whole(content_type, *content))
}

/// Returns the page with the attributes that `setting.js` reads.
fn page(html: &str, setting: Setting) -> String {
    let access = if setting.has_owner { "link" } else { "token" };
    let place = if setting.is_folder { "folder" } else { "cluster" };
    html.replacen("<body>", &format!(r#"<body data-access="{access}" data-place="{place}">"#), 1)
}
