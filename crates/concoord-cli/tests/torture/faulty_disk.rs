//! The disks of replicas, and their faults.
//!
//! A full disk is a small tmpfs. For errors and delays, strace intercepts writes and syncs. A power
//! loss shuts down ext4 on a loop device without a flush of its journal (`EXT4_IOC_SHUTDOWN`).

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use concoord_test::{Random, until};

use crate::network::run;

/// The kind of disk below a data folder.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Disk {
    /// No disk: the state is in memory.
    None,
    /// A folder on this machine's disk.
    Folder,
    /// A small tmpfs that can be filled.
    Tmpfs,
    /// An ext4 file system whose power can be cut.
    Ext4,
}

/// Enough for some segments of the log and the store.
const TMPFS_MIB: u64 = 384;
const EXT4_MIB: u64 = 768;
const MIB: u64 = 1 << 20;

impl Disk {
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::None => "none",
            Self::Folder => "folder",
            Self::Tmpfs => "tmpfs",
            Self::Ext4 => "ext4",
        }
    }

    /// Creates the disk and mounts it at the folder.
    pub(crate) fn prepare(self, folder: &Path) {
        fs::create_dir_all(folder).expect("the run's folder is writable");
        match self {
            Self::None | Self::Folder => {}
            Self::Tmpfs => {
                let room = format!("size={TMPFS_MIB}m");
                run("mount", &["-t", "tmpfs", "-o", &room, "torture", text(folder)]);
            }
            Self::Ext4 => {
                let image = image(folder);
                let file = File::create(&image).expect("the run's folder exists");
                file.set_len(EXT4_MIB * MIB).expect("a sparse file takes no space");
                run("mkfs.ext4", &["-q", "-E", "nodiscard", text(&image)]);
                mount(folder);
            }
        }
    }
}

/// Fills the disk, also the reserve of that replica. [`free`] makes room again.
pub(crate) fn fill(folder: &Path, pid: i32) {
    let mut file = File::create(filling(folder)).expect("an empty file takes no space");
    let block = vec![1; 1 << 16];
    let mut fill = || (0..TMPFS_MIB * MIB).find_map(|_| file.write_all(&block).err());
    assert_eq!(fill().map(|error| error.kind()), Some(io::ErrorKind::StorageFull));
    // The kernel shows a file without a name as `#` and its inode.
    let is_reserve = |it: PathBuf| it.starts_with(folder) && text(&it).contains("/#");
    for open in fs::read_dir(format!("/proc/{pid}/fd")).expect("the replica runs").flatten() {
        if fs::read_link(open.path()).is_ok_and(is_reserve) {
            File::create(open.path()).expect("the reserve stays open");
        }
    }
    fill();
}

pub(crate) fn free(folder: &Path) {
    fs::remove_file(filling(folder)).expect("the disk was filled");
}

fn filling(folder: &Path) -> PathBuf {
    folder.join("filling")
}

/// Flips a random bit in each file of the store in that data folder.
pub(crate) fn flip_bits(folder: &Path, random: &mut Random) {
    let files = fs::read_dir(folder).expect("the replica has created it").flatten();
    for file in files.filter(|file| file.file_name().to_string_lossy().starts_with("store-")) {
        // A replica that runs may delete or shorten the file meanwhile.
        drop(flip_bit(&file.path(), random));
    }
}

fn flip_bit(path: &Path, random: &mut Random) -> io::Result<()> {
    let file = File::options().read(true).write(true).open(path)?;
    let (at, mut byte) = (random.below(file.metadata()?.len().max(1)), [0]);
    file.read_exact_at(&mut byte, at)?;
    file.write_all_at(&[byte[0] ^ (1 << random.below(8))], at)
}

/// Cuts the power of the disk. Nothing is written from now on, and unsynced data is lost.
pub(crate) fn cut_power(python: &str, folder: &Path) {
    // The ioctl EXT4_IOC_SHUTDOWN, without a flush of the journal.
    const SHUTDOWN: &str = "import fcntl, os, struct, sys\n\
        fcntl.ioctl(os.open(sys.argv[1], os.O_RDONLY), 0x8004587D, struct.pack('I', 2))";
    run(python, &["-c", SHUTDOWN, text(folder)]);
}

/// Mounts the disk again, which replays its journal.
pub(crate) fn restore_power(folder: &Path) {
    until("the disk is not in use", || {
        Command::new("umount").arg(folder).stderr(Stdio::null()).status().is_ok_and(|s| s.success())
    });
    mount(folder);
}

fn mount(folder: &Path) {
    run("mount", &["-t", "ext4", "-o", "loop", text(&image(folder)), text(folder)]);
}

fn image(folder: &Path) -> PathBuf {
    folder.with_extension("ext4")
}

fn text(path: &Path) -> &str {
    path.to_str().expect("the run's folder has a UTF-8 name")
}

/// The system calls that persist data. The log is opened so that each write is a sync as well.
const SYNCS: &str = "pwrite64,fsync,fdatasync";

/// Injects faults into the syncs of a process while this value exists.
pub(crate) struct Syncs {
    strace: Child,
}

impl Syncs {
    /// `injected` is an argument of strace's `inject`, such as `error=EIO` or `delay_enter=1s`.
    pub(crate) fn inject(pid: i32, injected: &str, log: &Path) -> Self {
        let inject = format!("inject={SYNCS}:{injected}");
        let strace = Command::new("strace")
            .args(["-f", "-q", "-p", &pid.to_string(), "-o", text(log)])
            .args(["-e", &format!("trace={SYNCS}"), "-e", &inject])
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .expect("strace is installed");
        let status = format!("/proc/{pid}/status");
        let traced = format!("TracerPid:\t{}", strace.id());
        until("strace is attached", || {
            // If the process has ended already, there is nothing to wait for.
            fs::read_to_string(&status).map_or(true, |status| status.contains(&traced))
        });
        Self { strace }
    }
}

impl Drop for Syncs {
    fn drop(&mut self) {
        // On SIGTERM strace detaches and the process continues. If the process has ended, strace
        // has too.
        let pid = rustix::process::Pid::from_child(&self.strace);
        rustix::process::kill_process(pid, rustix::process::Signal::TERM).unwrap_or_default();
        self.strace.wait().map(drop).unwrap_or_default();
    }
}
