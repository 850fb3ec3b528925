//! Sites: what a gateway that accepts in every mode must not do.

use super::{breaks, play, story};
use crate::sim::{
    acts::Act::{self, *},
    heal::check,
    sites::Part,
    world::{It, Kind, Rules},
};

const SITE: Rules = Rules { sites: 0b100, ..Rules::ALL };

/// The site accepts message 1, and then reads commit 2 of the shore.
const OVERTAKEN_BY_A_COMMIT: [Act; 6] =
    [Make(2, Kind::App), Accept(2, 2, 1), Make(0, Kind::Noop), Submit(0, 2), Deliver(2), Pull(2)];

#[test]
fn a_site_acknowledges_a_promise_only_when_its_earlier_entries_are_recorded() {
    let mut world = play(SITE, &[&OVERTAKEN_BY_A_COMMIT[..], &[Promise(2)]].concat()).unwrap();
    assert!(!world.acts(false).contains(&Ack(2)));
    for act in [Consume(2), Make(2, Kind::App), Accept(2, 2, 3), Drain(2, Part::One), Pull(2)] {
        world.step(act).unwrap();
    }
    assert!(world.acts(false).contains(&Ack(2)), "message 3 came after the promise and does not hold it up");
    check(&world).unwrap();

    let everybody =
        [Promise(2), Ack(2), DeliverAck(2), Pull(0), Ack(0), DeliverAck(0), Pull(1), Ack(1), DeliverAck(1)];
    breaks(SITE, &[&OVERTAKEN_BY_A_COMMIT[..], &everybody].concat(), "LATE");
}

#[test]
fn a_removal_goes_ashore_ahead_of_older_messages() {
    let acts = [
        Net(3, 1),
        Fork(2),
        Make(2, Kind::App),
        Accept(2, 2, 1),
        Make(2, Kind::Remove(2)),
        Accept(2, 2, 2),
        Net(7, 7),
        Heal(2),
        Drain(2, Part::Handshake),
        Close(0),
    ];
    let world = play(SITE, &acts).unwrap();
    assert_eq!(world.log, [It::Commit(2)]);
    check(&world).unwrap();
}

#[test]
fn a_site_refuses_a_message_that_a_member_can_read_whom_it_knows_to_be_removed() {
    // Member 2 writes, and before the site has the message it learns that member 1 was removed ashore.
    let acts = [Make(2, Kind::App), Make(0, Kind::Remove(2)), Submit(0, 2), Deliver(2), Pull(2)];
    assert!(!play(SITE, &acts).unwrap().acts(false).contains(&Accept(2, 2, 1)));
    assert!(play(SITE, &acts[..4]).unwrap().acts(false).contains(&Accept(2, 2, 1)));
    breaks(SITE, &[&acts[..], &[Accept(2, 2, 1)]].concat(), "REMOVED");
    story(&acts);
}
