//! The result does not depend on the order in which messages arrive.

use group_log::dimls::DgroupId;

use super::{
    pages::{Direction, Range, Reader},
    timeline::{NewRow, insert},
};
use crate::{
    Store,
    content::{Body, Content, Part},
    model::{
        AnyGroupId,
        timeline::{Header, Kind},
    },
};

fn group() -> AnyGroupId {
    AnyGroupId::Dimls(DgroupId::from_slice(&[1; 32]).unwrap())
}

/// The messages in the order of the log: each with its sender, its text, and the index of its target.
fn log(script: &[(&'static str, Kind, &str, usize)]) -> Vec<(Header, &'static [u8], Vec<u8>)> {
    let mut log: Vec<(Header, _, _)> = Vec::new();
    for (salt, &(sender, kind, text, target)) in (0..).zip(script) {
        let target = log.get(target).map(|(header, ..)| header.id);
        let content = |part| Content::new([salt; 16], sender.as_bytes(), &group(), part);
        let body = match kind {
            Kind::Reaction => Content { in_reply_to: target, ..content(Part::text(Part::REACTION, text)) },
            Kind::Deletion => Content { replaces: target, ..content(Part::new(Part::RENDER, Body::Null)) },
            _ => Content { replaces: target, ..content(Part::text(Part::RENDER, text)) },
        }
        .encode();
        log.push((Header::of(&group(), sender.as_bytes(), &body), sender.as_bytes(), body));
    }
    log
}

/// In every order of arrival, the first message ends with this text and these reactions, and no row has a text of `erased`.
fn check(
    script: &[(&'static str, Kind, &str, usize)],
    text: Option<&str>,
    reactions: &[&str],
    erased: &[&str],
) {
    let (log, store) = (log(script), Store::in_memory().unwrap());
    let db = store.db();
    for mut order in 0..(1..=log.len()).product() {
        db.execute_batch("BEGIN").unwrap();
        let mut waiting = Vec::from_iter((1..).zip(&log));
        for number in 1..=log.len() as i64 {
            let choices = waiting.len();
            let (position, (header, sender, body)) = waiting.remove(order % choices);
            order /= choices;
            insert(db, &group(), &NewRow { number, ..NewRow::at(header.clone(), position, sender, body) })
                .unwrap();
        }
        let reader = Reader::new(db, &group(), 0).unwrap();
        let [post] = &reader.page(Range::new(Direction::Older, 9), None).unwrap()[..] else {
            panic!("one item")
        };
        let current = reader.current(post).unwrap().map(|current| reader.rows.with_body(current).unwrap());
        assert_eq!(current.map(|current| current.shown().text()).as_deref(), text);
        assert_eq!(
            Vec::from_iter(reader.reactions(post).unwrap().into_iter().map(|(_, text)| text)),
            reactions
        );
        for text in erased {
            let query = "SELECT count(*) FROM messages WHERE instr(body, ?1)";
            assert_eq!(
                db.query_row(query, [text.as_bytes()], |row| row.get::<_, u8>(0)).unwrap(),
                0,
                "{text}"
            );
        }
        db.execute_batch("ROLLBACK").unwrap();
    }
}

const POST: (&str, Kind, &str, usize) = ("ann;device=1", Kind::Post, "original", 0);

#[test]
fn the_last_edit_of_the_author_wins_from_any_of_their_devices() {
    let script = [
        POST,
        ("ann;device=1", Kind::Edit, "second", 0),
        ("ann;device=2", Kind::Edit, "third", 0),
        ("eve", Kind::Edit, "forged", 0),
        ("eve", Kind::Deletion, "", 0),
        ("eve", Kind::Deletion, "", 2),
    ];
    check(&script, Some("third"), &[], &["original", "second", "forged"]);
}

#[test]
fn only_its_sender_takes_a_reaction_back() {
    let script = [
        POST,
        ("bob", Kind::Reaction, "withdrawn", 0),
        ("cy", Kind::Reaction, "kept", 0),
        ("bob;device=2", Kind::Deletion, "", 1),
        ("bob", Kind::Deletion, "", 2),
        ("dan", Kind::Reaction, "two\nlines", 0),
    ];
    check(&script, Some("original"), &["kept"], &["withdrawn"]);
}

#[test]
fn a_deletion_is_final_and_erases_edits_and_reactions() {
    let script = [
        POST,
        ("ann;device=1", Kind::Edit, "before", 0),
        ("bob", Kind::Reaction, "reaction", 0),
        ("ann;device=2", Kind::Deletion, "", 0),
        ("ann;device=1", Kind::Edit, "afterwards", 0),
        ("ann;device=1", Kind::Deletion, "", 3),
    ];
    check(&script, None, &[], &["original", "before", "reaction", "afterwards"]);
}
