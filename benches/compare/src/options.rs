//! The command line.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, bail};

use crate::cluster::{Place, Programs};

const USAGE: &str = "usage: compare locks|etcd JSON [--concoord PROGRAM] \
                     [--etcd PROGRAM] [--seconds N] [--rounds N]";

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Mode {
    Locks,
    EtcdApi,
}

pub struct Options {
    pub mode: Mode,
    /// The file for the results.
    pub file: PathBuf,
    pub place: Place,
    pub programs: Programs,
    /// How long each load is measured.
    pub length: Duration,
    /// How often everything is measured. The result is the median of each figure.
    pub rounds: usize,
}

impl Options {
    pub fn parse() -> Result<Self> {
        let mut words = std::env::args().skip(1);
        let (mode, durable, seconds) = match words.next().as_deref() {
            Some("locks") => (Mode::Locks, false, 3),
            Some("etcd") => (Mode::EtcdApi, true, 2),
            _ => bail!(USAGE),
        };
        let file = std::path::absolute(words.next().context(USAGE)?)?;
        let folder = if durable { file.parent().context(USAGE)? } else { Path::new("/dev/shm") };
        let place = Place { folder: folder.into(), durable };
        let programs = Programs { concoord: "concoord".into(), etcd: "etcd".into() };
        let length = Duration::from_secs(seconds);
        let mut options = Self { mode, file, place, programs, length, rounds: 3 };
        while let Some(name) = words.next() {
            let value = words.next().context(USAGE)?;
            match &*name {
                "--concoord" => options.programs.concoord = value.into(),
                "--etcd" => options.programs.etcd = value.into(),
                "--seconds" => {
                    options.length = Duration::try_from_secs_f64(value.parse().context(USAGE)?)?;
                }
                "--rounds" if mode != Mode::Locks => {
                    options.rounds = value.parse().context(USAGE)?
                }
                _ => bail!(USAGE),
            }
        }
        Ok(options)
    }
}
