//! Sequences of steps that chance alone would rarely put together. Their people, groups and actions are still drawn.

use mls_client::{AnyGroupId, Role};

use super::{
    history::{History, attempt},
    reference::{Id, Kind},
};

/// A deletion that a device had queued when its user removed somebody.
pub(super) struct Promise {
    pub(super) group: AnyGroupId,
    pub(super) deletion: Id,
    pub(super) remover: String,
    pub(super) removed: String,
    /// The end of the log at that time.
    pub(super) seq: u64,
}

/// A group with roles, an admin's device, and a device of another person.
struct Cast {
    team: AnyGroupId,
    name: String,
    admin: usize,
    other: usize,
}

impl History<'_> {
    pub(super) async fn episode(&mut self) {
        let team = self.pick(&self.teams).unwrap().clone();
        let (head, honest) = (self.ledger.head(&team).unwrap(), self.honest());
        let admin = self.pick(honest.iter().filter(|at| head.admins.contains(&self.devices[**at].name)));
        let other = self.pick(honest.iter().filter(|at| {
            let device = &self.devices[**at];
            head.members.contains(&device.name)
                && admin.is_some_and(|admin| self.devices[*admin].person() != device.person())
        }));
        let has_it = |at: &&usize| self.devices[**at].has.groups.contains_key(&team);
        let Some((&admin, &other)) = admin.filter(has_it).zip(other.filter(has_it)) else {
            return println!("too few members");
        };
        let cast = Cast { name: self.ledger.conversations[&team].clone(), team, admin, other };
        match self.draw(6) {
            0..3 => self.write_behind_a_removal(&cast).await,
            3 => self.delete_and_remove_offline(&cast).await,
            4 => self.return_and_answer(&cast).await,
            _ => self.set_up_a_device(&cast).await,
        }
    }

    async fn chat(&mut self, cast: &Cast, devices: &[usize], steps: usize) {
        for _ in 0..steps {
            self.act_in(*self.pick(devices).unwrap(), cast.name.clone()).await;
            self.pause(50).await;
        }
    }

    pub(super) async fn remove(&mut self, at: usize, team: &AnyGroupId, person: &str) {
        let device = &self.devices[at];
        println!("{} removes {person} from {}", device.name, self.ledger.conversations[team]);
        if device.app().waiting_changes().unwrap().is_empty() {
            let is_deletion = |kind: &Kind| matches!(kind, Kind::Deletion { .. });
            let queued = device
                .has
                .unsent
                .iter()
                .filter(|own| !own.has_failed && own.said.group == *team && is_deletion(&own.said.kind));
            self.promises.extend(queued.map(|own| Promise {
                group: team.clone(),
                deletion: own.said.id.clone(),
                remover: device.name.clone(),
                removed: person.into(),
                seq: self.ledger.logs[team].end,
            }));
        }
        attempt(device.app().handle(team.clone()).remove(&[person])).await;
        self.pause(300).await;
    }

    async fn invite_again(&mut self, cast: &Cast) {
        let (admin, person) = (&self.devices[cast.admin], self.devices[cast.other].person());
        println!("{} invites {person} to {}", admin.name, cast.name);
        let group = admin.app().handle(cast.team.clone());
        attempt(group.set_role(person, Role::Member)).await;
        attempt(group.invite_available(&[person])).await;
        self.pause(1000).await;
    }

    /// A member who is offline or cut off goes on writing, and is removed meanwhile.
    async fn write_behind_a_removal(&mut self, cast: &Cast) {
        self.reconnect().await;
        self.chat(cast, &[cast.other], 2).await;
        let (site, person) = (self.devices[cast.other].site, self.devices[cast.other].person().to_owned());
        if self.ledger.logs[&cast.team].is_demls && site != self.devices[cast.admin].site {
            self.split_into(std::array::from_fn(|other| (other == site).into()), Some(0)).await;
        } else {
            self.set_offline(cast.other, true);
        }
        self.chat(cast, &[cast.other], 5).await;
        self.remove(cast.admin, &cast.team, &person).await;
        if self.draw(3) > 0 {
            self.reconnect().await;
        }
        if self.draw(3) > 0 {
            self.invite_again(cast).await;
            self.chat(cast, &[cast.other], 3).await;
        }
    }

    async fn delete_and_remove_offline(&mut self, cast: &Cast) {
        self.chat(cast, &[cast.admin], 2).await;
        self.set_offline(cast.admin, true);
        self.chat(cast, &[cast.admin], 2).await;
        self.delete_something(cast.admin, cast.name.clone()).await;
        let person = self.devices[cast.other].person().to_owned();
        self.remove(cast.admin, &cast.team, &person).await;
        self.set_offline(cast.admin, false);
    }

    /// Somebody with a history is invited again, and answers after more has happened to it.
    async fn return_and_answer(&mut self, cast: &Cast) {
        self.reconnect().await;
        self.chat(cast, &[cast.admin], 3).await;
        let person = self.devices[cast.other].person().to_owned();
        self.remove(cast.admin, &cast.team, &person).await;
        self.invite_again(cast).await;
        self.chat(cast, &[cast.admin], 5).await;
        self.answer_to(cast.other, Some(&cast.team)).await;
    }

    /// A new device gets archives while the group goes on.
    async fn set_up_a_device(&mut self, cast: &Cast) {
        self.reconnect().await;
        let person = self.devices[cast.other].person().to_owned();
        let Some(new) = self.add_device(&person).await else { return };
        for _ in 0..2 {
            self.pause(1500).await;
            self.chat(cast, &[cast.admin, cast.other], 2).await;
            self.cheat().await;
            self.pause(300).await;
            self.transfer(cast.other, new);
        }
    }
}
