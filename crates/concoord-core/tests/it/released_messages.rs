//! Messages that released versions have sent keep their meaning and their encoding.
//!
//! Each line of `released/N/messages.txt` has a type and a message in hexadecimal. These files never
//! change. `decoded.txt` may change only if a field or variant is renamed.

use std::fmt::Debug;
use std::fs;
use std::path::Path;

use concoord_core::format::upload::{Part, RestoreStatus};
use concoord_core::peer::{PeerMessage, Received, Transfer};
use concoord_protocol::code::{Repeats, UpgradeOptions};
use concoord_protocol::message::{Answer, Hello, Request, Welcome, read_message};
use concoord_protocol::platform::Platform;
use concoord_protocol::version::Version;
use serde::Serialize;
use serde::de::DeserializeOwned;

fn decode<M: Debug + Serialize + DeserializeOwned>(bytes: &[u8]) -> String {
    let message: M = read_message(bytes).unwrap();
    assert_eq!(postcard::to_vec(&message).unwrap(), bytes, "{message:?}");
    format!("{message:?}")
}

#[test]
fn messages_of_all_released_versions_are_decoded() {
    for version in Version::V1.0..=Version::RELEASED.0 {
        let folder =
            Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("tests/released/{version}"));
        let mut decoded = String::new();
        for line in fs::read_to_string(folder.join("messages.txt")).unwrap().lines() {
            let (kind, hex) = line.split_once(' ').unwrap();
            let bytes: Vec<u8> = (0..hex.len())
                .step_by(2)
                .map(|at| u8::from_str_radix(&hex[at..at + 2], 16).unwrap())
                .collect();
            let text = match kind {
                "Answer" => decode::<Answer>(&bytes),
                "Hello" => decode::<Hello>(&bytes),
                "Part" => decode::<Part>(&bytes),
                "PeerMessage" => decode::<PeerMessage>(&bytes),
                "Platform" => decode::<Platform>(&bytes),
                "Received" => decode::<Received>(&bytes),
                "Repeats" => decode::<Repeats>(&bytes),
                "Request" => decode::<Request>(&bytes),
                "RestoreStatus" => decode::<RestoreStatus>(&bytes),
                "Transfer" => decode::<Transfer>(&bytes),
                "UpgradeOptions" => decode::<UpgradeOptions>(&bytes),
                "Welcome" => decode::<Welcome>(&bytes),
                _ => panic!("unknown type {kind}"),
            };
            decoded += &format!("{kind} {text}\n");
        }
        let expected = folder.join("decoded.txt");
        if std::env::var_os("UPDATE_GOLDENFILES").is_some() {
            fs::write(&expected, &decoded).unwrap();
        }
        assert_eq!(decoded, fs::read_to_string(expected).unwrap());
    }
}
