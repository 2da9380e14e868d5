//! Blocks of the history, damaged or from an untrusted source.

use concoord_core::format::history_block::{FilterKey, Index, OpenBlock};
use concoord_protocol::history::{Act, Kept, Position, Record, Status, encode, split};

use super::input::Input;

/// Any bytes are read without a panic, as an index and as records. The filter of a written block has
/// all its objects. The block is read as it was, and refused after any damage.
pub fn run(bytes: &[u8]) {
    let mut input = Input::new(bytes);
    if input.below(2) == 1 {
        return written(&mut input);
    }
    let rest = input.rest();
    if let Some((index, _)) = read(rest) {
        assert!(rest.starts_with(&index.encode()), "an index has one encoding");
    }
    for Record { act, .. } in split(rest).filter_map(Record::decode) {
        drop((act.arguments.arguments(), act.outcome.exception()));
        drop(act.caller.map(|caller| (caller.origin(), caller.token())));
        if let Status::Returned(value) = act.outcome {
            drop(value.value());
        }
    }
}

fn read(bytes: &[u8]) -> Option<(Index, &[u8])> {
    let (index, records) = bytes.split_at_checked(Index::bytes_of(bytes.first_chunk()?)?)?;
    Index::decode(index).filter(|index| index.matches(records)).map(|index| (index, records))
}

fn written(input: &mut Input<'_>) {
    let mut block = OpenBlock::new(Position::default(), input.any_number());
    let names: Vec<_> = (0..input.below(200)).map(|_| input.byte().to_string()).collect();
    for (index, name) in (0..).zip(&names) {
        let arguments = vec![input.byte(); input.below(300)];
        let act = Act { class: "a.B", name, arguments: Kept::Whole(&arguments), ..Act::default() };
        let position = Position { index, number: 0 };
        let record = Record { position, time_ms: input.any_number(), parent: None, act };
        let mut encoded = Vec::new();
        encode(&record, &mut encoded);
        block.push(&record, &encoded);
        block.until = Position::after_entry(index);
    }
    let index = block.index();
    assert!(names.iter().all(|name| index.may_have(FilterKey::class("a.B").object(name))));
    let whole = [&index.encode(), block.records()].concat();
    assert_eq!(read(&whole), Some((index, block.records())));
    let mut damaged = whole.clone();
    let at = input.below(whole.len());
    if input.below(2) == 0 {
        damaged.truncate(at);
    } else {
        damaged.iter_mut().skip(at).take(1).for_each(|byte| *byte ^= input.byte());
    }
    assert_eq!(read(&damaged).is_some(), damaged == whole);
}
