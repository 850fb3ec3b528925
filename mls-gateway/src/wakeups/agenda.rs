//! Whom there is news for, and when to look after it. Pure: the time is passed in.

use std::collections::{BTreeMap, HashMap};

use bytes::Bytes;
use concordat_proto::push::{Notification, TOPIC_BYTES};
use group_log::{ClientId, GroupId};
use tokio::time::Instant;

use crate::limits::{
    WAKE_CLIENTS_AT_ONCE, WAKE_CLIENTS_MAX, WAKE_GROUPS_AT_ONCE, WAKE_GROUPS_MAX, WAKE_PAUSE,
    WAKE_REST_PER_MEMBER,
};

/// What waits. A group or a client is in it once, however much happens.
#[derive(Default)]
pub(crate) struct Agenda {
    groups: HashMap<GroupId, News>,
    /// Groups that were looked at, and until when they are left alone.
    resting: HashMap<GroupId, Instant>,
    clients: BTreeMap<Notification, Instant>,
    acknowledged: Vec<(Notification, bool)>,
    came: HashMap<ClientId, Instant>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct News {
    at: Instant,
    /// Who alone knows it already.
    author: Option<ClientId>,
}

/// What is due.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Due {
    /// Groups with news, each with the client that needs not be told.
    pub(crate) groups: Vec<(GroupId, Option<ClientId>)>,
    pub(crate) clients: Vec<Notification>,
    /// Notifications that have arrived, and whether the cluster knows that.
    pub(crate) acknowledged: Vec<(Notification, bool)>,
    /// Clients that have come to fetch, and when.
    pub(crate) came: Vec<(ClientId, Instant)>,
}

impl Agenda {
    /// Something has come into a group's log. False if there is too much to look after.
    pub(crate) fn news(&mut self, group: &GroupId, author: Option<&ClientId>, now: Instant) -> bool {
        if let Some(news) = self.groups.get_mut(group) {
            if news.author.as_ref() != author {
                news.author = None;
            }
            return true;
        }
        let has_room = self.groups.len() < WAKE_GROUPS_MAX;
        if has_room {
            let rested = self.resting.get(group).copied().unwrap_or(now);
            let news = News { at: rested.max(now + WAKE_PAUSE), author: author.cloned() };
            self.groups.insert(group.clone(), news);
        }
        has_room
    }

    /// There is something for a client, which is looked after at `at`. False if there is too much to look after.
    pub(crate) fn call(&mut self, client: Notification, at: Instant) -> bool {
        let has_room = self.clients.len() < WAKE_CLIENTS_MAX;
        if has_room {
            self.clients.entry(client).or_insert(at);
        }
        has_room
    }

    /// A client has begun to fetch everything that there is.
    pub(crate) fn came(&mut self, client: &ClientId, now: Instant) {
        let with = |topic| Notification { client: client.to_bytes(), topic: Bytes::from_static(topic) };
        self.clients.extract_if(with(&[])..=with(&[0xff; TOPIC_BYTES]), |_, _| true).for_each(drop);
        if self.came.len() < WAKE_CLIENTS_MAX {
            self.came.insert(client.clone(), now);
        }
    }

    pub(crate) fn acknowledge(&mut self, arrived: Notification, is_stored: bool) {
        if self.acknowledged.len() < WAKE_CLIENTS_MAX {
            self.acknowledged.push((arrived, is_stored));
        }
    }

    /// Who is in a group was looked up: the larger it is, the later that is done again.
    pub(crate) fn looked_at(&mut self, group: GroupId, members: usize, now: Instant) {
        let members = u32::try_from(members).unwrap_or(u32::MAX);
        self.resting.insert(group, now + WAKE_REST_PER_MEMBER * members);
    }

    /// Takes out what is due, a part of it if it is much.
    pub(crate) fn take(&mut self, now: Instant) -> Due {
        self.resting.retain(|_, until| *until > now);
        let groups: Vec<GroupId> = due(&self.groups, |news| news.at <= now, WAKE_GROUPS_AT_ONCE);
        let clients = self.clients.extract_if(.., |_, at| *at <= now).take(WAKE_CLIENTS_AT_ONCE);
        let came: Vec<ClientId> = due(&self.came, |_| true, WAKE_CLIENTS_AT_ONCE);
        Due {
            groups: groups
                .into_iter()
                .filter_map(|group| self.groups.remove(&group).map(|news| (group, news.author)))
                .collect(),
            clients: clients.map(|(news, _)| news).collect(),
            acknowledged: std::mem::take(&mut self.acknowledged),
            came: came.into_iter().filter_map(|client| self.came.remove_entry(&client)).collect(),
        }
    }

    /// Makes everything due: there is no later.
    pub(crate) fn hurry(&mut self, now: Instant) {
        self.groups.values_mut().for_each(|news| news.at = now);
        self.clients.values_mut().for_each(|at| *at = now);
    }
}

fn due<K: Clone, V>(all: &HashMap<K, V>, is_due: impl Fn(&V) -> bool, max: usize) -> Vec<K> {
    all.iter().filter(|(_, value)| is_due(value)).map(|(key, _)| key.clone()).take(max).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn group(name: &'static str) -> GroupId {
        GroupId::new(name.as_bytes()).expect("a group id")
    }

    fn client(name: &'static str) -> ClientId {
        ClientId::new(name.as_bytes()).expect("a client id")
    }

    fn news(client: &ClientId) -> Notification {
        Notification { client: client.to_bytes(), topic: vec![7; TOPIC_BYTES].into() }
    }

    #[test]
    fn much_news_of_a_group_is_looked_after_once_and_a_large_group_more_rarely() {
        let (mut agenda, begin, ann) = (Agenda::default(), Instant::now(), client("ann"));
        for _ in 0..1000 {
            assert!(agenda.news(&group("g"), Some(&ann), begin));
        }
        assert_eq!(agenda.take(begin), Due::default(), "more may come");
        let now = begin + WAKE_PAUSE;
        assert_eq!(agenda.take(now).groups, [(group("g"), Some(ann.clone()))]);
        agenda.looked_at(group("g"), 5000, now);
        agenda.news(&group("g"), Some(&ann), now);
        agenda.news(&group("g"), Some(&client("bob")), now);
        assert_eq!(agenda.take(now + WAKE_PAUSE), Due::default());
        let due = agenda.take(now + WAKE_REST_PER_MEMBER * 5000);
        assert_eq!(due.groups, [(group("g"), None)], "two wrote: each lacks what the other said");
        assert!(agenda.groups.is_empty() && agenda.resting.is_empty());
    }

    #[test]
    fn who_comes_by_itself_is_not_called() {
        let (mut agenda, now) = (Agenda::default(), Instant::now());
        agenda.call(news(&client("ann")), now);
        agenda.call(news(&client("bob")), now);
        agenda.came(&client("ann"), now);
        let due = agenda.take(now);
        assert_eq!((due.clients, due.came), (vec![news(&client("bob"))], vec![(client("ann"), now)]));
        assert_eq!(agenda.take(now), Due::default());
    }

    #[test]
    fn what_waits_is_bounded_and_comes_in_parts() {
        let (mut agenda, now) = (Agenda::default(), Instant::now());
        let name = |n: usize| ClientId::new(n.to_be_bytes().to_vec()).expect("a client id");
        let taken = (0..WAKE_CLIENTS_MAX + 10).filter(|n| agenda.call(news(&name(*n)), now)).count();
        assert_eq!(taken, WAKE_CLIENTS_MAX);
        assert_eq!(agenda.take(now).clients.len(), WAKE_CLIENTS_AT_ONCE);
        agenda.call(news(&client("later")), now + WAKE_PAUSE);
        agenda.hurry(now);
        let mut left = 0;
        while let part @ 1.. = agenda.take(now).clients.len() {
            left += part;
        }
        assert_eq!(left, WAKE_CLIENTS_MAX - WAKE_CLIENTS_AT_ONCE + 1);
    }
}
