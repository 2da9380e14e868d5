//! The TLS handshake of a stranger.

use std::sync::{Arc, LazyLock};

use bytes::BytesMut;
use concoord_auth::tls::{ServerConfig, server_config};
use concoord_auth::{Channel, KeyRing};

use super::input::Input;
use super::token::KEY;

static CONFIG: LazyLock<Arc<ServerConfig>> =
    LazyLock::new(|| server_config(&KeyRing::new(KEY.clone(), Vec::new())));

/// More than both answers of a handshake take.
const ANSWER_BYTES_MAX: usize = 4 << 10;

/// The input can't know the random numbers of the replica, so it never completes the handshake. So
/// no data arrives, and the replica's own data is not sent, however the input is split.
pub fn run(bytes: &[u8]) {
    let mut input = Input::new(bytes);
    let part_bytes = 1 + input.below(2000);
    let mut channel = Channel::tls_server(Arc::clone(&CONFIG));
    assert_eq!(channel.send(&[0; ANSWER_BYTES_MAX], |_| unreachable!()).unwrap(), ANSWER_BYTES_MAX);
    let mut data = BytesMut::new();
    let mut sent = 0;
    for part in input.rest().chunks(part_bytes) {
        let received = channel.receive(part, &mut data);
        while channel.has_output() {
            let write = |bytes: &[u8]| {
                sent += bytes.len();
                Ok(bytes.len())
            };
            channel.send(&[], write).unwrap();
        }
        if received.is_err() {
            break;
        }
    }
    assert!(data.is_empty() && sent < ANSWER_BYTES_MAX);
}
