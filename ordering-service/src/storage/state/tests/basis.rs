//! The entries that are sent with a GroupInfo that lacks its ratchet tree.

use concordat_proto::{log::v1::Attachments, ordering::v1::UseRules};

use super::*;
use crate::types::NEWEST_RULES;

fn lean(epoch: u64, basis: &[u64]) -> Bytes {
    let commit = Commit { message: format!("commit {epoch}").into(), ..Commit::default() };
    let attachments = Attachments { group_info: "info".into(), basis: basis.to_vec(), basis_bytes: 0 };
    encode(Cmd::Group(GroupSubmission {
        group_id: "g".into(),
        author: "alice".into(),
        epoch,
        content: Some(Content { content: Some(Kind::Commit(commit)) }),
        attachments: Some(Box::new(attachments)),
        ..GroupSubmission::default()
    }))
}

fn basis(machine: &Machine, max_bytes: usize) -> Vec<concordat_proto::log::v1::Entry> {
    let head = machine.reader.head(b"g").unwrap().unwrap();
    let info = machine.reader.group_info(b"g").unwrap().unwrap();
    machine.reader.basis_entries(b"g", &head, &info, max_bytes).unwrap()
}

#[test]
fn a_basis_is_sent_whole_or_not_at_all() {
    let mut machine = Machine::new(1);
    machine.apply([encode(Cmd::UseRules(UseRules { rules: NEWEST_RULES })), create("g"), lean(0, &[])]);
    assert_eq!(basis(&machine, 1 << 20), [], "a checkpoint has its tree");

    machine.apply([message("g", 1, "hello"), lean(1, &[2]), lean(2, &[2, 4])]);
    let log = machine.reader.entries(b"g", 0, 10, usize::MAX).unwrap();
    let expected = [2, 4, 5].map(|seq| log[seq - 1].clone());
    let bytes = expected.iter().map(Message::encoded_len).sum();
    assert_eq!(basis(&machine, bytes), expected);
    assert_eq!(basis(&machine, bytes - 1), []);

    machine.apply_one(lean(3, &[2, 99]));
    assert_eq!(basis(&machine, 1 << 20), [], "an entry is missing");
}
