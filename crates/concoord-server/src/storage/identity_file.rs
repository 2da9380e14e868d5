//! The file `identity` of a data folder: the replica that it belongs to, as text with a checksum.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

use concoord_core::format::wal;
use concoord_protocol::address::Address;
use concoord_protocol::view::ReplicaId;

/// The version of the folder's format.
pub(super) const FORMAT: u32 = 3;

/// The maximum size of the file `identity`.
const IDENTITY_BYTES_MAX: u64 = 64 << 10;

pub(super) const IDENTITY: &str = "identity";

/// The replica that a data folder belongs to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FolderOwner {
    /// The class of the object.
    pub class: String,

    /// Whether the replica is a witness, which stores no object.
    pub witness: bool,
}

/// The content of the file `identity`: the replica that the folder belongs to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Identity {
    pub(super) wal: wal::Folder,
    pub(super) owner: FolderOwner,
    /// When the identity was created, in seconds since 1970.
    pub(super) created: u64,
    /// Whether the replica has persisted anything. If not, log and snapshots in the folder belong
    /// to an earlier replica and are ignored.
    pub(super) used: bool,
    /// Members of the cluster that the replica must join before it has state of its own.
    pub(super) rejoin: Vec<Address>,
}

impl Identity {
    pub(super) fn text(&self) -> String {
        let Self { wal, owner, created, used, rejoin } = self;
        let FolderOwner { class, witness } = owner;
        let witness = if *witness { "witness true\n" } else { "" };
        let rejoin = rejoin.iter().map(Address::to_string).collect::<Vec<_>>().join(",");
        let text = format!(
            "ConCoord data folder, format {FORMAT}\n\
             replica {}\ndata {:016x}\nclass {class}\ncreated {created}\n\
             used {used}\n{witness}rejoin {rejoin}\n",
            wal.replica, wal.data
        );
        let checksum = crc32c::crc32c(text.as_bytes());
        format!("{text}checksum {checksum:08x}\n")
    }

    pub(super) fn format(text: &str) -> Option<u32> {
        text.lines().next()?.strip_prefix("ConCoord data folder, format ")?.parse().ok()
    }

    pub(super) fn read_text(folder: &Path) -> io::Result<String> {
        io::read_to_string(File::open(folder.join(IDENTITY))?.take(IDENTITY_BYTES_MAX))
    }

    pub(super) fn parse(text: &str) -> Option<Self> {
        let field =
            |name: &str| text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
        let replica = u64::from_str_radix(field("replica")?, 16).ok()?;
        let data = u64::from_str_radix(field("data")?, 16).ok()?;
        let this = Self {
            wal: wal::Folder { replica: ReplicaId(replica), data },
            owner: FolderOwner {
                class: field("class")?.into(),
                witness: field("witness").is_some(),
            },
            created: field("created")?.parse().ok()?,
            used: field("used")?.parse().ok()?,
            rejoin: field("rejoin")?
                .split(',')
                .filter(|address| !address.is_empty())
                .map(|address| address.parse().ok())
                .collect::<Option<_>>()?,
        };
        // The text must be exactly what would be written, including the checksum.
        (this.text() == text).then_some(this)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn identity() -> Identity {
        Identity {
            wal: wal::Folder { replica: ReplicaId(0xabc), data: 0x123 },
            owner: FolderOwner { class: "bank.Account".into(), witness: false },
            created: 1_795_000_000,
            used: true,
            rejoin: vec![([127, 0, 0, 1], 14001).into(), ([127, 0, 0, 1], 14002).into()],
        }
    }

    #[test]
    fn identity_is_stored_as_text() {
        let text = "ConCoord data folder, format 3\n\
                    replica 0000000000000abc\n\
                    data 0000000000000123\n\
                    class bank.Account\n\
                    created 1795000000\n\
                    used true\n\
                    rejoin 127.0.0.1:14001,127.0.0.1:14002\n\
                    checksum 6b030d51\n";
        assert_eq!(identity().text(), text);
        assert_eq!(Identity::parse(text), Some(identity()));
        let mut witness = identity();
        witness.owner.witness = true;
        assert!(witness.text().contains("\nwitness true\nrejoin "));
        assert_eq!(Identity::parse(&witness.text()), Some(witness));
    }

    #[test]
    fn changed_identity_is_rejected() {
        let text = identity().text();
        for at in 0..text.len() {
            let mut bytes = text.clone().into_bytes();
            bytes[at] ^= 1;
            let changed = String::from_utf8(bytes).unwrap();
            assert_eq!(Identity::parse(&changed), None, "byte {at}");
            assert_eq!(Identity::parse(&text[..at]), None, "cut at {at}");
        }
    }
}
