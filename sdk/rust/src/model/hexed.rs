//! Byte strings in JSON records, as hex.
//!
//! The record of a large group with a pending commit holds megabytes of them. The `hex` crate branches on every digit, which is slow on
//! keys and signatures because their digits are unpredictable.

use serde::{Deserialize, Deserializer, Serializer, de::Error};

const DIGITS: &[u8; 16] = b"0123456789abcdef";
const INVALID: u8 = 0xff;
/// The value of each digit.
const VALUES: [u8; 256] = {
    let (mut values, mut value) = ([INVALID; 256], 0);
    while value < DIGITS.len() {
        values[DIGITS[value] as usize] = value as u8;
        values[DIGITS[value].to_ascii_uppercase() as usize] = value as u8;
        value += 1;
    }
    values
};

pub(crate) fn serialize<S: Serializer>(bytes: impl AsRef<[u8]>, s: S) -> Result<S::Ok, S::Error> {
    let digits = |byte: &u8| [DIGITS[usize::from(byte >> 4)], DIGITS[usize::from(byte & 0xf)]];
    let text: Vec<_> = bytes.as_ref().iter().map(digits).collect();
    s.serialize_str(str::from_utf8(text.as_flattened()).map_err(serde::ser::Error::custom)?)
}

pub(crate) fn deserialize<'de, D: Deserializer<'de>, T: TryFrom<Vec<u8>>>(d: D) -> Result<T, D::Error> {
    let bytes = decode(&String::deserialize(d)?).ok_or_else(|| D::Error::custom("invalid hex"))?;
    let got = bytes.len();
    T::try_from(bytes).map_err(|_| D::Error::custom(format!("{got} bytes are not the length expected")))
}

fn decode(text: &str) -> Option<Vec<u8>> {
    let ((pairs, rest), mut all_bits) = (text.as_bytes().as_chunks(), 0);
    let byte = |&[high, low]: &[u8; 2]| {
        let (high, low) = (VALUES[usize::from(high)], VALUES[usize::from(low)]);
        all_bits |= high | low;
        high << 4 | low
    };
    let bytes = pairs.iter().map(byte).collect();
    (rest.is_empty() && all_bits != INVALID).then_some(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_agrees_with_the_hex_crate() {
        let all = Vec::from_iter(0..=u8::MAX);
        assert_eq!(serialize(&all, serde_json::value::Serializer).ok(), Some(hex::encode(&all).into()));
        for text in [&hex::encode(&all), &hex::encode_upper(&all), "", "a", "0g", "g0ff", "ä"] {
            assert_eq!(decode(text), hex::decode(text).ok(), "{text}");
        }
    }
}
