//! Converts Python's pickles to values that JSON can express. `concoord-pickle` reads them.

mod class_forms;
mod declarations;
mod tree;

pub use concoord_pickle::{Id, Pickle, patched};

pub use self::class_forms::ClassForms;
pub use self::declarations::{CLASS_VALUE, COMPUTED_DEFAULT, Declared};
pub use self::tree::Tree;

#[cfg(test)]
mod tests {
    use std::io;

    use super::*;
    use crate::to_complete_json;

    /// A list of itself, an aware `datetime`, a `deque`, a set, a `UUID` and a negative integer.
    const SAMPLE: &str = "\
        800595ab000000000000005d942868008c086461746574696d65948c086461746574696d65949394430a07eb\
        011f0000000000009468018c0874696d657a6f6e6594939468018c0974696d6564656c74619493944b004b00\
        4b008794529485945294869452948c0b636f6c6c656374696f6e73948c0564657175659493942952944b0161\
        8f94284b02908c0475756964948c04555549449493942981947d948c03696e74944b0373628a090000000000\
        000000c0652e";

    fn json(bytes: &[u8]) -> io::Result<String> {
        let (pickle, names) = (Pickle::read(bytes)?, ClassForms::default());
        let mut tree = Tree::new(&pickle, &names);
        let values = [vec![tree.state(pickle.root())], tree.into_references()].concat();
        Ok(values.into_iter().map(to_complete_json).collect())
    }

    #[test]
    fn outline_gives_the_value_of_a_member_that_is_stored_by_name() {
        // `getattr(shop.Size, "BIG")`, as Python 3.11.2 pickles the member.
        let bytes =
            b"\x8c\x08builtins\x8c\x07getattr\x93\x8c\x04shop\x8c\x04Size\x93\x8c\x03BIG\x86R.";
        let pickle = Pickle::read(bytes).unwrap();
        for (repr, expected) in [("7", "7"), ("'xl'", r#""xl""#), ("(1, 2)", r#""BIG""#)] {
            let shape = format!(r#"{{"form": "ENUM", "names": ["BIG"], "values": ["{repr}"]}}"#);
            let outline = format!(r#"# {{"module": "shop", "shapes": {{"Size": {shape}}}}}"#);
            let sources = [("concoord/notes/outlines/shop.py".into(), outline.into())].into();
            let forms = ClassForms::with_outlines(&sources);
            assert_eq!(to_complete_json(Tree::new(&pickle, &forms).value(pickle.root())), expected);
        }
    }

    #[test]
    fn no_change_of_a_byte_causes_a_panic() {
        let sample = hex::decode(SAMPLE).unwrap();
        let expected = r#"[{"$ref":"state"},"2027-01-31T00:00:00+00:00",[1],[2],"00000000-0000-0000-0000-000000000003",-1180591620717411303424]"#;
        assert_eq!(json(&sample).unwrap(), expected);
        for at in 0..sample.len() {
            assert!(json(&sample[..at]).is_err());
            for byte in 0..=u8::MAX {
                let mut changed = sample.clone();
                changed[at] = byte;
                drop(json(&changed));
            }
        }
    }
}
