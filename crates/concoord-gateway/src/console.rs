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
    "job.js",
    "members.js",
    "object.js",
    "overview.js",
    "parties.js",
    "plots.js",
    "queues.js",
    "quotas.js",
    "records.js",
    "related.js",
    "search.js",
    "table.js",
    "timeline.js",
    "token.js",
    "tree.js",
    "values.js",
    "widgets.js",
    "worker.js",
];

/// Returns the file at the path of a request.
pub(crate) fn file(path: &str) -> Option<HttpReply> {
    let wanted = if path == "/" { "index.html" } else { path.strip_prefix('/')? };
    let (name, content) = FILES.iter().find(|(name, _)| *name == wanted)?;
    let content_type = match name.rsplit_once('.')?.1 {
        "html" => "text/html; charset=utf-8",
        "css" => "text/css",
        "svg" => "image/svg+xml",
        _ => "text/javascript",
    };
    Some(reply::whole(content_type, *content))
}
