//! Compares what the apps show at the end of a history with what its calls allow. Each fault begins with the name of its invariant.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::Context;
use mls_client::app::{Delivery, GroupState, GroupStatus, Page, TimelineItem};

use super::{
    cast::{ANN, DeviceId, Person, Place},
    crew::{Crew, Post},
    ledger::{Knowledge, Register, Value},
};

/// The group as one app shows it.
#[derive(Debug, PartialEq, Eq)]
struct Shown {
    /// Everything but the devices.
    registers: BTreeMap<Register, Value>,
    devices: BTreeSet<DeviceId>,
}

impl Crew<'_> {
    fn shown(&self, device: DeviceId) -> anyhow::Result<Shown> {
        let GroupState { members, roles, name, .. } =
            self.group(device).context("an app does not run")?.state()?;
        let devices: BTreeSet<_> =
            self.cast.devices().filter(|one| members.contains(&self.client_id(*one))).collect();
        let are_admins_only = roles.as_ref().is_some_and(|roles| roles.member_rights.is_empty());
        let mut registers = BTreeMap::from([
            (Register::Rights, if are_admins_only { Value::AdminsOnly } else { Value::Everybody }),
            (Register::Name, Value::Named(name.and_then(|name| name.parse().ok()).unwrap_or(usize::MAX))),
        ]);
        for person in Person::all() {
            let is_in = devices.iter().any(|device| self.cast.owner(*device) == person);
            let role = match &roles {
                Some(roles) if roles.admins.contains(&self.person_id(person)) => Value::Admin,
                Some(roles) if roles.banned.contains(&self.person_id(person)) => Value::Banned,
                _ => Value::Member,
            };
            registers.insert(Register::Presence(person), if is_in { Value::In } else { Value::Out });
            registers.insert(Register::Role(person), role);
        }
        Ok(Shown { registers, devices })
    }

    /// The posts in an app's timeline, by their texts.
    fn timeline(&self, device: DeviceId) -> BTreeMap<String, TimelineItem> {
        let page = Page { limit: 2 * self.posts.len() + 100, ..Page::default() };
        let items = self.group(device).and_then(|group| group.timeline(&page).ok()).map(|page| page.items);
        let posts = items.into_iter().flatten().filter(|item| item.change.is_none());
        posts.map(|item| (item.text.clone(), item)).collect()
    }

    /// All lines are up, and nothing happens any more.
    pub(super) fn check(&self) -> anyhow::Result<Vec<String>> {
        let (shown, mut faults) = (self.shown(ANN)?, self.faults.clone());
        self.check_roster(&shown, &mut faults);
        self.check_reports(&shown, &mut faults);
        self.check_devices(&shown, &mut faults)?;
        let timelines = self.running().map(|device| (device, self.timeline(device))).collect();
        self.posts.iter().enumerate().for_each(|post| self.check_post(post, &timelines, &mut faults));
        Ok(faults)
    }

    /// The group has come to rest after a step. A device that has asked to leave is a member until the log removes it.
    pub(super) fn check_statuses(&self, label: &str) -> Vec<String> {
        let mut faults = Vec::new();
        // Clients drop the changes of an evicted gateway until it has reported them.
        for place in Place::ALL.into_iter().filter(|place| !self.evicted.contains(place)) {
            for device in self.running_at(place) {
                let is_out =
                    self.ledger.at(place).is(Register::Presence(self.cast.owner(device)), Value::Out);
                // A disconnected gateway cannot serve the subscription of a device that has read further than its copy of the log. One that
                // has joined on the other side of a partition cannot judge the changes on this side.
                let may_be_ahead = (self.ledger.is_cut_off(place) && self.devices[device.0].has_moved)
                    || self.ledger.may_be_unknown_at(device, place);
                if is_out == Some(true)
                    && self.shows_member(device)
                    && !self.devices[device.0].has_left
                    && !may_be_ahead
                {
                    faults.push(format!(
                        "status: {} is out after step {label}, and shows member",
                        self.cast.name(device)
                    ));
                }
            }
        }
        faults
    }

    fn check_roster(&self, shown: &Shown, faults: &mut Vec<String>) {
        let view = self.ledger.at_end();
        for (register, value) in &shown.registers {
            let allowed = view.values(*register);
            if !allowed.contains(value) {
                faults.push(format!("roster: {register:?} is {value:?}, and the calls allow {allowed:?}"));
            }
        }
    }

    fn check_reports(&self, shown: &Shown, faults: &mut Vec<String>) {
        for decision in self.ledger.unreplaced().filter(|decision| self.group(decision.author).is_some()) {
            let ((register, value), author) = (decision.writes[0], &self.devices[decision.author.0]);
            let subject = match register {
                Register::Presence(person) | Register::Role(person) => self.person_id(person),
                Register::Rights => String::new(),
                // A device is gone for good, and everybody sees a new name.
                Register::Device(_) | Register::Name => continue,
            };
            let was_told =
                author.was_told_to_leave || author.failures.iter().any(|told| told.starts_with(&subject));
            let shown = shown.registers[&register];
            // Somebody who is banned is no admin either.
            let holds = shown == value || (shown == Value::Banned && self.ledger.is_demotion(decision));
            if !holds && !was_told {
                let (author, change) = (self.cast.name(decision.author), decision.change);
                faults.push(format!(
                    "report: {change:?} by {author} does not hold, and that device was not told"
                ));
            }
        }
    }

    fn check_devices(&self, shown: &Shown, faults: &mut Vec<String>) -> anyhow::Result<()> {
        let view = self.ledger.at(Place::Shore);
        for device in self.cast.devices() {
            let (name, has_leaf) = (self.cast.name(device), shown.devices.contains(&device));
            let is_in = shown.registers[&Register::Presence(self.cast.owner(device))] == Value::In;
            if has_leaf && view.is(Register::Device(device), Value::Allowed) == Some(false) {
                faults.push(format!("tree: {name} is revoked or signed out, and has a leaf"));
            }
            if self.group(device).is_none() {
                continue;
            }
            if is_in && !has_leaf {
                faults.push(format!("tree: {name} runs and belongs to a member, and has no leaf"));
            }
            if self.shows(device, GroupStatus::Joining) {
                faults.push(format!("status: {name} is still joining"));
            }
            if self.shows_member(device) != has_leaf {
                faults.push(format!("status: {name} has a leaf: {has_leaf}, and shows the opposite"));
            } else if has_leaf && self.shown(device)? != *shown {
                faults.push(format!("agreement: {name} shows {:?}, and Ann {shown:?}", self.shown(device)?));
            }
        }
        Ok(())
    }

    /// After a ban or a revocation a post counts only if it has crossed first, which depends on what else the line had to carry.
    fn may_be_void(&self, post: &Post) -> bool {
        let since = self.ledger.ever_since(post.knew);
        since.is(Register::Role(self.cast.owner(post.author)), Value::Banned) != Some(false)
            || since.is(Register::Device(post.author), Value::Revoked) != Some(false)
    }

    fn check_post(
        &self,
        (number, post): (usize, &Post),
        timelines: &BTreeMap<DeviceId, BTreeMap<String, TimelineItem>>,
        faults: &mut Vec<String>,
    ) {
        let (text, author, since) =
            (&post.text, self.cast.name(post.author), self.ledger.ever_since(post.knew));
        let presence = |device| Register::Presence(self.cast.owner(device));
        let has_stayed = |device| since.has_stayed(device);
        let own = timelines.get(&post.author).and_then(|timeline| timeline.get(text));
        // Its author cannot send it again without somebody whom it has left out: they are a member now, or the author has taken the post to
        // another gateway and cannot remove them there.
        let failure = own.and_then(|item| item.failure.as_ref()).map_or("", |of| &of.message);
        let is_withheld = post.is_late
            && (failure.contains("written without")
                || (failure.contains("cannot make it") && self.devices[post.author.0].has_moved))
            && post.unlisted.iter().any(|device| since.is(presence(*device), Value::Out) != Some(true));
        let must_arrive = post.is_accepted
            && !is_withheld
            && self.ledger.in_hindsight(post.knew).is(presence(post.author), Value::In) == Some(true)
            && !self.may_be_void(post)
            && (!post.is_late || has_stayed(post.author) && timelines.contains_key(&post.author));
        let was_never_out = self.ledger.ever_since(Knowledge::AT_START).has_stayed(post.author);
        for reader in self.cast.devices() {
            let name = self.cast.name(reader);
            let lacks_it = timelines.get(&reader).is_some_and(|timeline| !timeline.contains_key(text));
            // An absent device may have no leaf yet, or read an earlier removal without the invitation that has followed it.
            let may_lack_keys = post.absent.contains(&reader)
                && (self.ledger.was_invited_without(reader)
                    || post.awaited.contains(&reader)
                    || number < self.devices[reader.0].out_after_posts);
            // A post does not wait for the new leaf of a member whose removal the log has ahead of their next invitation.
            let was_told = post.unlisted.contains(&reader)
                && self.devices[reader.0].has_lost_its_leaf
                && number < self.devices[reader.0].missed_after_posts;
            if must_arrive && has_stayed(reader) && lacks_it && !may_lack_keys && !was_told {
                faults.push(format!("delivery: {name} does not show {text} of {author}"));
            }
            // A new invitation gives no access to what was written by somebody who had seen the removal.
            let was_known_out = post.is_accepted
                && was_never_out
                && self.cast.members.contains(&self.cast.owner(reader))
                && self.cast.siblings(reader).chain([reader]).all(|of| post.unlisted.contains(&of))
                && self.ledger.in_hindsight(post.knew).is(presence(reader), Value::Out) == Some(true);
            if (was_known_out || since.is(presence(reader), Value::Out) == Some(true))
                && self.devices[reader.0].read.contains(text)
            {
                faults.push(format!("secrecy: {name} was out, and has read {text} of {author}"));
            }
        }
        if own.is_some_and(|item| item.delivery == Delivery::Sent) && !timelines[&ANN].contains_key(text) {
            faults.push(format!("status: {author} shows {text} as sent, and Ann does not have it"));
        }
        if own.is_some_and(|item| item.delivery == Delivery::Sending && item.failure.is_none()) {
            faults.push(format!("fallback: {text} of {author} still waits"));
        }
        // A device whose person was out meanwhile may have skipped the entry.
        if must_arrive && was_never_out && own.is_some_and(|item| item.delivery != Delivery::Sent) {
            faults.push(format!("status: {author} does not show {text} as sent"));
        }
    }

    /// Without concurrent decisions, a group whose branches have lost ends like one whose branches have won. `None` if the two cannot be
    /// compared.
    pub(super) fn compare(&self, winning: &Self) -> anyhow::Result<Option<Vec<String>>> {
        if self.ledger != winning.ledger || !self.ledger.is_sequential() {
            return Ok(None);
        }
        let (mut lost, won, mut faults) = (self.shown(ANN)?, winning.shown(ANN)?, Vec::new());
        lost.registers.retain(|register, _| *register != Register::Name || !self.ledger.has_name_in_doubt());
        for (register, value) in
            lost.registers.iter().filter(|(register, value)| won.registers[register] != **value)
        {
            faults.push(format!(
                "losing: {register:?} is {value:?}, and {:?} otherwise",
                won.registers[register]
            ));
        }
        let (lost, won) = (self.timeline(ANN), winning.timeline(ANN));
        for post in
            self.posts.iter().filter(|post| post.is_accepted && !post.is_late && !self.may_be_void(post))
        {
            if won.contains_key(&post.text) && !lost.contains_key(&post.text) {
                faults.push(format!("losing: Ann has {} only otherwise", post.text));
            }
        }
        Ok(Some(faults))
    }
}
