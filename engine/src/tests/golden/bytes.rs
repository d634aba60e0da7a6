//! Functions that convert encoded messages to text and split them into fields.

use prost::bytes::Buf;
use prost::encoding::{DecodeContext, decode_key, skip_field};

/// One top-level field of an encoded message.
pub(crate) struct Field<'a> {
    pub(crate) tag: u32,
    /// Key and value of the field.
    pub(crate) bytes: &'a [u8],
}

/// Returns the fields of an encoded message, in their order. Each element of a list or map counts as a separate field.
pub(crate) fn fields(mut message: &[u8]) -> Vec<Field<'_>> {
    let mut fields = Vec::new();
    while message.has_remaining() {
        let whole = message;
        let (tag, kind) = decode_key(&mut message).expect("a key");
        skip_field(kind, tag, &mut message, DecodeContext::default()).expect("a value");
        fields.push(Field { tag, bytes: &whole[..whole.len() - message.len()] });
    }
    fields
}

pub(crate) fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Reads hexadecimal digits and ignores whitespace between them.
pub(crate) fn parse(hex: &str) -> Vec<u8> {
    let digits: Vec<char> = hex.chars().filter(|c| !c.is_whitespace()).collect();
    let pair = |pair: &[char]| u8::from_str_radix(&pair.iter().collect::<String>(), 16);
    digits.chunks(2).map(|digits| pair(digits).expect("hexadecimal digits")).collect()
}
