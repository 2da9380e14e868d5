//! Writes the stored source files to a folder. Their paths come from the cluster, so each is checked.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use concoord_protocol::code::Sources;
use concoord_server::observe::escape;

use crate::exit::Failure;

/// Creates the files that the folder lacks. Writes none if a path leaves the folder or a file differs.
pub(super) fn write(folder: &Path, sources: &Sources) -> Result<(), Failure> {
    let failed = |name: &str, error: io::Error| {
        let text = format!("{name} can't be written to {}: {error}", folder.display());
        Failure::failed(escape::line(&text))
    };
    let mut missing = Vec::new();
    for (name, text) in sources {
        let path = path_if_missing(folder, name, text).map_err(|error| failed(name, error))?;
        missing.extend(path.map(|path| (name, path, text)));
    }
    for (name, path, text) in missing {
        let created = path.parent().map_or(Ok(()), fs::create_dir_all);
        let written = created.and_then(|()| File::create_new(&path)?.write_all(text));
        written.map_err(|error| failed(name, error))?;
    }
    Ok(())
}

/// Returns the path of a file; `None` if the file is already there.
fn path_if_missing(folder: &Path, name: &str, text: &[u8]) -> io::Result<Option<PathBuf>> {
    let mut path = folder.to_owned();
    for part in name.split('/') {
        if part.is_empty() || part.starts_with('.') {
            return Err(io::Error::other("no module has such a path"));
        }
        path.push(part);
        if path.is_symlink() {
            return Err(io::Error::other(format!("{} is a link", path.display())));
        }
    }
    if path.extension().is_none_or(|extension| extension != "py") {
        return Err(io::Error::other("it is no Python file"));
    }
    if !path.try_exists()? {
        return Ok(Some(path));
    }
    if path.is_file() && fs::read(&path)? == text {
        return Ok(None);
    }
    Err(io::Error::other("the file there differs, so name another folder"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nothing_is_written_if_one_path_leaves_the_folder_or_replaces_a_file() {
        let root = tempfile::tempdir().unwrap();
        let folder = root.path().join("folder");
        fs::create_dir(&folder).unwrap();
        fs::write(folder.join("own.py"), "mine").unwrap();
        std::os::unix::fs::symlink(root.path(), folder.join("link")).unwrap();
        let absolute = root.path().join("x.py").display().to_string();
        for bad in ["../x.py", "b/../../x.py", &absolute, "link/x.py", "own.py", "x.pth", ""] {
            let sources = ["a.py", bad].map(|name| (name.into(), "text".into()));
            assert!(write(&folder, &sources.into()).is_err(), "{bad}");
            assert!(!folder.join("a.py").exists() && !root.path().join("x.py").exists(), "{bad}");
        }
        let sources = [("own.py".into(), "mine".into()), ("shop/cart.py".into(), "text".into())];
        write(&folder, &sources.into()).unwrap();
        assert_eq!(fs::read(folder.join("shop/cart.py")).unwrap(), b"text");
    }
}
