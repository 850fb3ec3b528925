//! MLSMessages (RFC 9420 section 6) written by hand: well-formed for whoever only reads their framing, without any cryptography.

use bytes::{BufMut, Bytes};
use concordat_proto::{gateway::v1::SubmitRequest, log::v1::WelcomeRecipient};

/// Content types of a PrivateMessage (RFC 9420 section 6).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ContentType {
    /// An application message.
    Application = 1,
    Proposal = 2,
    Commit = 3,
}

/// What a PrivateMessage has beside its header, group id and ciphertext, at most.
const PRIVATE_FRAMING_BYTES: usize = 48;

/// A PrivateMessage with `ciphertext`. Nobody can decrypt it.
pub fn private_message(group_id: &[u8], epoch: u64, content: ContentType, ciphertext: &[u8]) -> Bytes {
    let mut message = header(2);
    message.reserve_exact(group_id.len() + ciphertext.len() + PRIVATE_FRAMING_BYTES);
    put_vector(&mut message, group_id);
    message.put_u64(epoch);
    message.put_u8(content as u8);
    put_vector(&mut message, b"");
    put_vector(&mut message, &[7; 28]);
    put_vector(&mut message, ciphertext);
    message.into()
}

/// A GroupInfo without a ratchet tree (RFC 9420 section 12.4.3). Its signature is none.
pub fn group_info(group_id: &[u8], epoch: u64) -> Bytes {
    let mut message = header(4);
    message.put_u16(1);
    message.put_u16(1);
    put_vector(&mut message, group_id);
    message.put_u64(epoch);
    put_vector(&mut message, &[1; 32]);
    put_vector(&mut message, &[2; 32]);
    put_vector(&mut message, b"");
    put_vector(&mut message, b"");
    put_vector(&mut message, &[3; 32]);
    message.put_u32(0);
    put_vector(&mut message, &[4; 64]);
    message.into()
}

/// A private commit with a Welcome for `clients` (RFC 9420 section 12.4.3.1), which makes them members of a group that publishes no tree.
pub fn adding(group_id: &[u8], epoch: u64, clients: &[String]) -> SubmitRequest {
    let (mut secrets, mut recipients) = (Vec::new(), Vec::new());
    for (number, client) in clients.iter().enumerate() {
        let reference = Bytes::from(format!("{epoch:016}{number:016}"));
        put_vector(&mut secrets, &reference);
        put_vector(&mut secrets, &[5; 32]);
        put_vector(&mut secrets, &[6; 48]);
        recipients.push(WelcomeRecipient { client_id: client.clone().into(), key_package_ref: reference });
    }
    let mut welcome = header(3);
    welcome.put_u16(1);
    put_vector(&mut welcome, &secrets);
    put_vector(&mut welcome, &[8; 64]);
    let message = private_message(group_id, epoch, ContentType::Commit, b"adds");
    SubmitRequest { message, welcome: welcome.into(), recipients, ..SubmitRequest::default() }
}

/// The version and the wire format in front of every MLSMessage.
pub fn header(wire_format: u16) -> Vec<u8> {
    let mut message = Vec::new();
    message.put_u16(1);
    message.put_u16(wire_format);
    message
}

/// A vector with its length in front (RFC 9420 section 2.1.2).
pub(crate) fn put_vector(message: &mut Vec<u8>, bytes: &[u8]) {
    match bytes.len() {
        length @ 0..64 => message.put_u8(length as u8),
        length @ 64..16384 => message.put_u16(0x4000 | length as u16),
        length => message
            .put_u32(0x8000_0000 | u32::try_from(length).expect("a test message is shorter than 4 GiB")),
    }
    message.put_slice(bytes);
}
