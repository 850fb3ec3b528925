//! What the ship does for people while it is cut off: it takes a newcomer, replaces a lost phone, and creates a group.

use anyhow::Context;
use mls_client::{Client, GroupId, GroupKind, GroupSetup, NewGroup, Running, Store};
use testbed::{
    check::Views,
    limits::STANDSTILL,
    ship::{Ship, found_group},
    wait::until,
};

use super::crew::Crew;
use crate::progress::Progress;

const SAID: [&str; 2] = ["Reporting for duty.", "This is my new phone."];

/// A second group: Ann and Gus aboard, and Cid ashore.
pub(super) struct InPort {
    deck: GroupId,
    phone: Client,
    running: Running,
}

pub(super) struct Newcomers {
    /// That group, and the one that is created at sea.
    groups: [GroupId; 2],
    fay: Client,
    spare: Client,
    _running: [Running; 2],
}

impl InPort {
    pub(super) async fn at_sea(
        self,
        ship: &Ship,
        crew: &Crew,
        progress: &Progress,
    ) -> anyhow::Result<Newcomers> {
        let (ann, gateway, deck) = (&crew.aboard.asker, ship.aboard(0), self.deck);
        let fay = ship.client("fay", &gateway, Store::in_memory()?).await?;
        let of_fay = fay.start();
        ann.invite(&deck, &[fay.id().clone()]).await.context("inviting fay")?;
        until("fay to join", STANDSTILL, || fay.group(&deck).ok()).await?;
        progress.done("fay signs up at sea, and is invited to a second group");

        self.running.stop().await;
        let spare = ship.client("gus;device=spare", &gateway, Store::in_memory()?).await?;
        let of_spare = spare.start();
        spare.revoke_device(self.phone.id()).await.context("revoking the phone")?;
        until("the spare phone to be added", STANDSTILL, || spare.group(&deck).ok()).await?;
        progress.done("gus loses his phone, signs in on a spare one, and revokes the lost one");

        let setup = GroupSetup::new()
            .name("Fire drill")
            .invite([&fay, &spare, &crew.ashore.asker].map(|member| member.id().person()));
        let new = NewGroup { kind: GroupKind::Demls, ..NewGroup::default() };
        let groups = [deck, ann.create_group_with(new, setup).await.context("creating a group")?];
        for group in &groups {
            for (member, text) in [&fay, &spare].into_iter().zip(SAID) {
                until("a Welcome", STANDSTILL, || member.group(group).ok()).await?;
                member.send(group, text).await?;
            }
        }
        crew.ashore.asker.update(&groups[0]).await?;
        progress.done("ann creates a group with both, and with cid ashore; a commit of cid makes the second group's branch lose");
        Ok(Newcomers { groups, fay, spare, _running: [of_fay, of_spare] })
    }
}

impl Newcomers {
    pub(super) async fn in_port(ship: &Ship, crew: &Crew) -> anyhow::Result<InPort> {
        let phone = ship.client("gus;device=phone", &ship.aboard(0), Store::in_memory()?).await?;
        let running = phone.start();
        Ok(InPort {
            deck: found_group(&[&crew.aboard.asker, &phone, &crew.ashore.asker]).await?,
            phone,
            running,
        })
    }

    /// What is still wrong after a long time: both groups have exactly these four members, who have all read what was said at sea.
    pub(super) async fn check(&self, crew: &Crew, progress: &Progress) -> Vec<String> {
        progress
            .done("the line has been back for a while: fay and the spare phone have to be members ashore");
        let members = [&crew.aboard.asker, &crew.ashore.asker, &self.fay, &self.spare];
        let findings = || {
            let mut findings = Vec::new();
            for group in &self.groups {
                findings.extend(Views::of(members, group).disagreements());
                let shown = crew.ashore.asker.messages(group, 0, 10).unwrap_or_default();
                if !shown.iter().map(|message| &message.body[..]).eq(SAID.map(str::as_bytes)) {
                    findings.push("cid does not show what the newcomers have said at sea".to_owned());
                }
            }
            findings
        };
        _ = until("the newcomers", STANDSTILL, || findings().is_empty().then_some(())).await;
        findings()
    }
}
