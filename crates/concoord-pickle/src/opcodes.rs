//! The opcodes of pickle's protocol 5, under the names that `pickletools` gives them, and two
//! further ones that only the nodes of a patched record have.

#![expect(missing_docs, reason = "`pickletools` describes each opcode")]

/// The argument of [`PROTO`].
pub const PROTOCOL: u8 = 5;

/// Pushes the node whose number follows in four bytes.
pub(crate) const NODE: u8 = 0xf0;
/// Says that the value on top of the stack is the node itself. From here on, its parts may refer
/// to it.
pub(crate) const CREATED: u8 = 0xf1;

pub const ADDITEMS: u8 = 0x90;
pub const APPEND: u8 = b'a';
pub const APPENDS: u8 = b'e';
pub const BINBYTES: u8 = b'B';
pub const BINBYTES8: u8 = 0x8e;
pub const BINFLOAT: u8 = b'G';
pub const BINGET: u8 = b'h';
pub const BININT: u8 = b'J';
pub const BININT1: u8 = b'K';
pub const BININT2: u8 = b'M';
pub const BINPERSID: u8 = b'Q';
pub const BINUNICODE: u8 = b'X';
pub const BINUNICODE8: u8 = 0x8d;
pub const BUILD: u8 = b'b';
pub const BYTEARRAY8: u8 = 0x96;
pub const EMPTY_DICT: u8 = b'}';
pub const EMPTY_LIST: u8 = b']';
pub const EMPTY_SET: u8 = 0x8f;
pub const EMPTY_TUPLE: u8 = b')';
pub const EXT1: u8 = 0x82;
pub const EXT2: u8 = 0x83;
pub const EXT4: u8 = 0x84;
pub const FRAME: u8 = 0x95;
pub const FROZENSET: u8 = 0x91;
pub const LONG1: u8 = 0x8a;
pub const LONG4: u8 = 0x8b;
pub const LONG_BINGET: u8 = b'j';
pub const MARK: u8 = b'(';
pub const MEMOIZE: u8 = 0x94;
pub const NEWFALSE: u8 = 0x89;
pub const NEWOBJ: u8 = 0x81;
pub const NEWOBJ_EX: u8 = 0x92;
pub const NEWTRUE: u8 = 0x88;
pub const NONE: u8 = b'N';
pub const POP: u8 = b'0';
pub const POP_MARK: u8 = b'1';
pub const PROTO: u8 = 0x80;
pub const REDUCE: u8 = b'R';
pub const SETITEM: u8 = b's';
pub const SETITEMS: u8 = b'u';
pub const SHORT_BINBYTES: u8 = b'C';
pub const SHORT_BINUNICODE: u8 = 0x8c;
pub const STACK_GLOBAL: u8 = 0x93;
pub const STOP: u8 = b'.';
pub const TUPLE: u8 = b't';
pub const TUPLE1: u8 = 0x85;
pub const TUPLE2: u8 = 0x86;
pub const TUPLE3: u8 = 0x87;

/// Removes the first opcode with its argument from `bytes`, and returns it. Returns `None` if
/// `bytes` is empty, or if the opcode is unknown or incomplete.
pub(crate) fn take<'a>(bytes: &mut &'a [u8]) -> Option<&'a [u8]> {
    let (code, rest) = bytes.split_first()?;
    let counted = |width: usize| number(rest.get(..width)?)?.checked_add(width);
    let argument = match *code {
        ADDITEMS | APPEND | APPENDS | BINPERSID | BUILD | CREATED | EMPTY_DICT | EMPTY_LIST
        | EMPTY_SET | EMPTY_TUPLE | FROZENSET | MARK | MEMOIZE | NEWFALSE | NEWOBJ | NEWOBJ_EX
        | NEWTRUE | NONE | POP | POP_MARK | REDUCE | SETITEM | SETITEMS | STACK_GLOBAL | STOP
        | TUPLE | TUPLE1 | TUPLE2 | TUPLE3 => 0,
        BINGET | BININT1 | EXT1 | PROTO => 1,
        BININT2 | EXT2 => 2,
        BININT | EXT4 | LONG_BINGET | NODE => 4,
        BINFLOAT | FRAME => 8,
        LONG1 | SHORT_BINBYTES | SHORT_BINUNICODE => counted(1)?,
        BINBYTES | BINUNICODE | LONG4 => counted(4)?,
        BINBYTES8 | BINUNICODE8 | BYTEARRAY8 => counted(8)?,
        _ => return None,
    };
    bytes.split_off(..argument.checked_add(1)?)
}

/// Reads a little-endian number of up to eight bytes.
pub(crate) fn number(bytes: &[u8]) -> Option<usize> {
    bytes.iter().rfold(0_u64, |number, byte| number << 8 | u64::from(*byte)).try_into().ok()
}
