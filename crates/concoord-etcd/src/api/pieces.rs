//! Encodes a large message in pieces, and frees its entries on the way. So it is in memory only once.

use prost::encoding::{WireType, encode_key, encode_varint};

use super::json::Json;

/// A piece of a response ends once it has this many bytes. A larger message is split into several
/// pieces.
const PIECE_BYTES: usize = 256 << 10;

/// A message that can be taken apart.
pub(crate) trait Divisible: prost::Message + Json {
    /// Moves each field that consists of messages to [`Pieces::field`].
    fn move_nested(&mut self, to: &mut Pieces);
}

pub(crate) struct Pieces {
    is_json: bool,
    full: Vec<Vec<u8>>,
    last: Vec<u8>,
}

impl Pieces {
    /// Returns the pieces of a message, between the bytes that precede and follow it.
    pub(crate) fn of(
        message: impl Divisible,
        is_json: bool,
        [start, end]: [&[u8]; 2],
    ) -> impl Iterator<Item = Vec<u8>> {
        let mut pieces = Self { is_json, full: Vec::new(), last: start.into() };
        pieces.message(message);
        pieces.last.reserve_exact(end.len());
        pieces.last.extend(end);
        pieces.last.shrink_to_fit();
        pieces.full.into_iter().chain([pieces.last])
    }

    fn message(&mut self, mut message: impl Divisible) {
        if self.last.len() >= PIECE_BYTES {
            self.full.push(self.last.clone());
            self.last.clear();
        }
        self.json("{");
        if message.encoded_len() > PIECE_BYTES {
            message.move_nested(self);
        }
        if self.is_json {
            let mut text = String::new();
            message.write(&mut text, &[]);
            self.last.pop_if(|byte| *byte == b',' && text == "{}");
            self.json(text.split_at(1).1);
        } else {
            self.last.reserve(message.encoded_len());
            message.encode(&mut self.last).expect("a vector grows");
        }
    }

    pub(super) fn field(
        &mut self,
        (tag, name, is_list): (u32, &str, bool),
        items: impl ExactSizeIterator<Item: Divisible>,
    ) {
        if items.len() == 0 {
            return;
        }
        let [open, close] = if is_list { ["[", "],"] } else { ["", ","] };
        self.json(&format!("\"{name}\":{open}"));
        for (nth, item) in items.enumerate() {
            self.json(if nth == 0 { "" } else { "," });
            if !self.is_json {
                encode_key(tag, WireType::LengthDelimited, &mut self.last);
                encode_varint(prost::Message::encoded_len(&item) as u64, &mut self.last);
            }
            self.message(item);
        }
        self.json(close);
    }

    fn json(&mut self, text: &str) {
        if self.is_json {
            self.last.extend_from_slice(text.as_bytes());
        }
    }
}

#[cfg(test)]
mod tests {
    use prost::Message;

    use super::*;
    use crate::api::{KeyValue, RangeResponse, ResponseHeader, ResponseOp, TxnResponse};

    #[test]
    fn pieces_add_up_to_the_message_in_both_encodings() {
        let entry = |size| KeyValue { value: vec![7; size], ..Default::default() };
        let kvs = [0, 5, PIECE_BYTES, PIECE_BYTES / 2, PIECE_BYTES / 2, 0].map(entry).into();
        let range =
            RangeResponse { header: Some(ResponseHeader::default()), kvs, more: true, count: 9 };
        let responses = vec![ResponseOp { response_range: Some(range), ..Default::default() }; 2];
        let txn = TxnResponse { responses, ..Default::default() };
        let [grpc, json] = [false, true].map(|is_json| {
            let pieces = Vec::from_iter(Pieces::of(txn.clone(), is_json, [b""; 2]));
            assert_eq!(pieces.len(), 5);
            pieces.concat()
        });
        assert!(grpc.len() == txn.encoded_len() && TxnResponse::decode(&*grpc).unwrap() == txn);
        assert!(TxnResponse::read(&serde_json::from_slice(&json).unwrap(), &[]).unwrap() == txn);
    }
}
