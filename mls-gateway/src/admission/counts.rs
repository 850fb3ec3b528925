//! Counts the elements of an encoded request without allocating. An element of two bytes on the wire is 32 to 300 bytes once it is
//! decoded.

use concordat_proto::{convert, log::v1::Reason};

use super::calls::{COUNTS, Call, Content, MessageType};
use crate::error::GatewayError;

/// Elements of all repeated fields together that a request may have however short it is: a `Listen` call with all its groups fits.
const ELEMENTS_FREE: usize = 12 * 1024;
/// Each further element needs so many bytes of the request. Valid ones are hashes, or contain one.
const BYTES_PER_ELEMENT: usize = 32;

/// Wire types of Protocol Buffers. The two for groups are left out: proto3 has none, and they nest without a schema.
pub(super) const VARINT: u64 = 0;
pub(super) const FIXED_64: u64 = 1;
pub(super) const DELIMITED: u64 = 2;
pub(super) const FIXED_32: u64 = 5;
pub(super) const VARINT_BYTES_MAX: usize = 10;

/// Checks that a request message of `call` is well-formed and has no more elements than allowed.
pub fn check(call: &Call, message: &[u8]) -> Result<(), GatewayError> {
    let elements_max = ELEMENTS_FREE + message.len() / BYTES_PER_ELEMENT;
    Counter { by_row: [0; COUNTS.len()], elements: 0, elements_max }.message(&call.request, message)
}

struct Counter {
    by_row: [usize; COUNTS.len()],
    elements: usize,
    elements_max: usize,
}

impl Counter {
    fn message(&mut self, of: &MessageType, mut rest: &[u8]) -> Result<(), GatewayError> {
        while !rest.is_empty() {
            let key = varint(&mut rest)?;
            let length = match key & 7 {
                VARINT => varint(&mut rest).map(|_| 0)?,
                FIXED_64 => 8,
                DELIMITED => usize::try_from(varint(&mut rest)?).unwrap_or(usize::MAX),
                FIXED_32 => 4,
                _ => return Err(malformed("a field of an unknown wire type")),
            };
            let value = rest.split_off(..length).ok_or_else(|| malformed("one that ends too early"))?;
            let Some(field) = of.0.iter().find(|field| field.number == key >> 3) else { continue };
            match (field.row, &field.content) {
                (None, _) => {}
                (Some(row), Content::Numbers) if key & 7 == DELIMITED => {
                    // Packed: each number ends with a byte below 128.
                    self.count(row, value.iter().filter(|byte| **byte < 0x80).count())?;
                }
                (Some(row), _) => self.count(row, 1)?,
            }
            if let (Content::Message(inner), DELIMITED) = (&field.content, key & 7) {
                self.message(inner, value)?;
            }
        }
        Ok(())
    }

    fn count(&mut self, row: usize, more: usize) -> Result<(), GatewayError> {
        self.by_row[row] += more;
        self.elements += more;
        let (name, limit, reason) = COUNTS[row];
        if self.by_row[row] > limit {
            return Err(too_many(name.rsplit('.').next().unwrap_or(name), limit, reason));
        }
        if self.elements > self.elements_max {
            return Err(too_many("a request of this length", self.elements_max, Reason::TooLarge));
        }
        Ok(())
    }
}

fn varint(rest: &mut &[u8]) -> Result<u64, GatewayError> {
    prost::encoding::decode_varint(rest).map_err(|_| malformed("a number that does not end"))
}

fn too_many(field: &'static str, limit: usize, reason: Reason) -> GatewayError {
    let message = format_args!("{field} may have {limit} elements at most, got more; send fewer at a time");
    GatewayError::Refused(convert::refused(
        reason,
        message,
        [("field", field.into()), ("limit", limit.to_string())],
    ))
}

pub(super) fn malformed(got: &str) -> GatewayError {
    GatewayError::bad_field("request", "one uncompressed Protocol Buffers message", got)
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use concordat_proto::{gateway::v1 as pb, log::v1::WelcomeRecipient};
    use prost::Message;

    use super::*;

    fn checked(method: &str, message: &[u8]) -> Result<(), Reason> {
        let call = Call::at(&format!("/concordat.gateway.v1.Gateway/{method}")).unwrap();
        check(call, message).map_err(|error| error.reason())
    }

    fn submission(recipients: usize) -> Vec<u8> {
        let recipients = vec![WelcomeRecipient::default(); recipients];
        let request = Some(pb::SubmitRequest { recipients, ..Default::default() });
        pb::SubmitStreamRequest { id: 7, request }.encode_to_vec()
    }

    #[test]
    fn a_list_is_counted_over_all_parts_of_a_message_that_is_merged() {
        assert_eq!(checked("SubmitStream", &submission(1024)), Ok(()));
        assert_eq!(checked("SubmitStream", &submission(1025)), Err(Reason::TooLarge));
        assert_eq!(checked("SubmitStream", &submission(600).repeat(2)), Err(Reason::TooLarge));
    }

    #[test]
    fn numbers_are_counted_packed_or_not() {
        let packed =
            |count| pb::ClaimKeyPackagesRequest { cipher_suites: vec![300; count], ..Default::default() };
        assert_eq!(checked("ClaimKeyPackages", &packed(32).encode_to_vec()), Ok(()));
        assert_eq!(checked("ClaimKeyPackages", &packed(33).encode_to_vec()), Err(Reason::TooLarge));
        assert_eq!(checked("ClaimKeyPackages", &[3 << 3, 1].repeat(32)), Ok(()));
        assert_eq!(checked("ClaimKeyPackages", &[3 << 3, 1].repeat(33)), Err(Reason::TooLarge));
    }

    #[test]
    fn the_longest_valid_lists_pass_and_as_many_empty_elements_do_not() {
        let listen = |id: Bytes| {
            let group = |number| pb::ListenGroup {
                number,
                group_id: Bytes::from_static(b"g"),
                cursor: None,
                known_branch_entries: vec![id.clone(); 14],
                ..Default::default()
            };
            pb::ListenRequest { groups: (1..=10_000).map(group).collect(), ..Default::default() }
                .encode_to_vec()
        };
        assert_eq!(checked("Listen", &listen(Bytes::from_static(&[1; 32]))), Ok(()));
        assert_eq!(checked("Listen", &listen(Bytes::new())), Err(Reason::TooLarge));
    }

    #[test]
    fn unknown_fields_pass_and_nested_groups_do_not() {
        assert_eq!(checked("GetHead", &[15 << 3, 1, 14 << 3 | 2, 1, 0, 13 << 3 | 5, 0, 0, 0, 0]), Ok(()));
        assert_eq!(checked("GetHead", &[15 << 3 | 3; 100]), Err(Reason::Malformed));
        assert_eq!(checked("GetHead", &[1 << 3 | 2, 9, 0]), Err(Reason::Malformed));
    }
}
