//! A gateway in memory, for real clients with real MLS: the shipping rules over one log per group, and a network that loses things.

mod directory;
pub(crate) mod net;

use std::time::Duration;

use mls_client::{Client, ClientId, Options};

pub(crate) use self::directory::Directory;

/// A client id.
pub(crate) fn id(name: &str) -> ClientId {
    ClientId::new(name.to_owned()).unwrap()
}

/// The seed of a randomized test: from the environment, or the given one.
pub(crate) fn seed(default: u64) -> u64 {
    std::env::var("CONCORDAT_SEED")
        .ok()
        .map_or(default, |seed| seed.parse().expect("CONCORDAT_SEED is a number"))
}

/// Options without pauses: tasks only yield, so that a seed gives one interleaving.
pub(crate) fn impatient() -> Options {
    Options {
        patience: Duration::from_secs(3600),
        first_pause: Duration::ZERO,
        longest_pause: Duration::ZERO,
        ..Options::default()
    }
}

/// How long to wait for something that waits already, or never comes.
pub(crate) const QUIET: Duration = Duration::from_millis(1);

/// All clients have applied the whole log and are in one state.
pub(crate) async fn assert_agreement(
    clients: &[&Client],
    group: &mls_client::GroupId,
) -> mls_client::GroupView {
    let first = clients[0].sync(group).await.unwrap();
    for client in clients {
        let view = client.sync(group).await.unwrap();
        assert_eq!(view.epoch, first.epoch);
        assert_eq!(view.state_id, first.state_id);
        assert_eq!(view.epoch_authenticator, first.epoch_authenticator);
        assert_eq!(view.members, first.members);
        assert!(!view.epoch_authenticator.is_empty());
    }
    first
}

/// What a client has received and sent, in order.
pub(crate) fn texts(client: &Client, group: &mls_client::GroupId) -> Vec<String> {
    let messages = client.messages(group, 0, usize::MAX).unwrap();
    messages.into_iter().map(|m| String::from_utf8(m.body).unwrap()).collect()
}
