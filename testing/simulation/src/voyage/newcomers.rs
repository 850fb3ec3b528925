//! A drill with people of its own: while their site is cut off they invite, replace a phone, block and create groups. When the line is
//! back, all of that has to be true ashore, unless a more restrictive decision was made there.

use std::{collections::BTreeSet, path::Path, sync::Arc, time::Duration};

use anyhow::{Context, bail, ensure};
use mls_client::{
    Client, ClientId, DEFAULT_CIPHERSUITE, Error, GroupId, GroupKind, GroupSetup, GrpcTransport, Identity,
    NewGroup, Notice, Options, Randomness, Right, Rights, Role, Running, Security, Status, Store,
};
use rand::RngExt;
use testbed::{check::Views, seed};
use tokio::time::{sleep, timeout};

use super::{
    RECONNECTED_WITHIN, Voyage,
    plan::{CY, DAN, Outage, SHORE},
};
use crate::world::End;

/// What works without the line takes no longer than this, also before the gateway has noticed the cut.
const ABOARD_WITHIN: Duration = Duration::from_secs(10);
/// A power loss closes no connection, so an idle client notices it only at its next ping.
const PINGED_WITHIN: Duration = Duration::from_secs(50);
/// A site has its copy of the directory after this time, and knows of a cut.
const NOTICED_WITHIN: Duration = Duration::from_secs(60);

/// What happens ashore during the cut.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Ashore {
    /// Nothing, so the site's branch wins.
    Nothing,
    Commit,
    /// Decisions about the same people, device names and group ids.
    Conflicts,
    /// Members lose the right to add.
    RightLost,
}

struct Person {
    client: Client,
    running: Option<Running>,
}

impl std::ops::Deref for Person {
    type Target = Client;

    fn deref(&self) -> &Client {
        &self.client
    }
}

impl Person {
    async fn close(&mut self) {
        if let Some(running) = self.running.take() {
            running.stop().await;
        }
    }

    fn open(&mut self) {
        self.running.get_or_insert_with(|| self.client.start());
    }

    fn name(&self) -> String {
        String::from_utf8_lossy(self.id().as_bytes()).into_owned()
    }

    fn is_in(&self, group: &GroupId) -> bool {
        self.group(group).is_ok_and(|view| view.status == Status::Active)
    }

    /// What is wrong, unless it shows each of these messages once.
    fn lacks(&self, group: &GroupId, texts: &[&str]) -> Option<String> {
        let all = self.messages(group, 0, usize::MAX).unwrap_or_default();
        let times = |text: &str| all.iter().filter(|message| message.body == text.as_bytes()).count();
        texts.iter().find(|text| times(text) != 1).map(|text| {
            format!("{} shows {text:?} {} times: {:?}", self.name(), times(text), self.group(group))
        })
    }

    fn was_told(&self, group: &GroupId, is_meant: impl Fn(&Notice) -> bool) -> bool {
        self.notices(group).is_ok_and(|notices| notices.iter().any(is_meant))
    }
}

fn demls(id: &GroupId) -> NewGroup {
    NewGroup { id: Some(id.clone()), kind: GroupKind::Demls, ..NewGroup::default() }
}

fn ids(people: &[&Person]) -> Vec<ClientId> {
    people.iter().map(|person| person.id().person()).collect()
}

/// `None` if exactly these devices are the members, and those that run are in one state of the log with nothing left to do.
fn unsettled(group: &GroupId, members: &[&Person]) -> Option<String> {
    let running = members.iter().filter(|member| member.running.is_some());
    let views = Views::of(running.clone().map(|member| &member.client), group);
    let expected: BTreeSet<_> = members.iter().map(|member| member.id().as_bytes().to_vec()).collect();
    let is_settled = views.0.len() == running.count()
        && views.0.iter().all(|(_, view)| {
            let is_done = view.outbox == 0 && !view.commit_pending && !view.provisional && !view.repairing;
            is_done
                && view.members.iter().eq(&expected)
                && views.first().is_some_and(|first| first.state_id == view.state_id)
        });
    let status = |member: &&Person| (member.name(), member.group(group).ok().map(|view| view.status));
    let names: Vec<_> = views.members().iter().map(|id| String::from_utf8_lossy(id).into_owned()).collect();
    (!is_settled)
        .then(|| format!("expected {:?}, found {names:?}{views}", Vec::from_iter(members.iter().map(status))))
}

async fn aboard<T>(what: &str, call: impl Future<Output = Result<T, Error>>) -> anyhow::Result<T> {
    let answer = timeout(ABOARD_WITHIN, Box::pin(call))
        .await
        .with_context(|| format!("{what} has waited for the line"))?;
    answer.with_context(|| format!("{what} at a site that is cut off"))
}

async fn joins(person: &Person, group: &GroupId) -> anyhow::Result<()> {
    let joined = async {
        while !person.is_in(group) {
            sleep(Duration::from_millis(100)).await;
        }
        Ok(())
    };
    aboard(&format!("letting {} in", person.name()), joined).await
}

impl Voyage {
    /// A device with a new state, which has published its KeyPackages and runs.
    async fn sign_in(&self, name: &str, gateway: u64) -> Result<Person, Error> {
        let id = ClientId::new(name.to_owned())?;
        let mut store =
            Store::open(Path::new(&format!("{name}-{gateway}-{}", self.calendar.now().as_millis())))?;
        Identity::create(&mut store, id.clone(), DEFAULT_CIPHERSUITE)?;
        let ground = self.world.ground();
        let url = format!("http://{}", ground.gateways[gateway as usize - 1]);
        let transport = GrpcTransport::over(ground.caller.network().clone(), &url, &id, &Security::default())
            .map_err(|error| Error::Invalid(error.to_string()))?;
        let options = Options { one_time_key_packages: 1, ..Options::default() };
        let client = Client::new(store, Arc::new(transport), options, Randomness::from_os())?;
        client.publish_key_packages().await?;
        Ok(Person { running: Some(client.start()), client })
    }

    pub(super) async fn newcomers_come_aboard(&self) -> anyhow::Result<()> {
        let ashore =
            [Ashore::Nothing, Ashore::Commit, Ashore::Conflicts, Ashore::RightLost][self.seed as usize % 4];
        let [is_noticed, restarts, inviter_stays_away, newcomer_sleeps, keeps_name] =
            seed::rng(self.seed, 5).random::<[bool; 5]>();
        println!(
            "  {ashore:?}, cut noticed: {is_noticed}, restart: {restarts}, inviter stays away: {inviter_stays_away}"
        );
        println!("  newcomer sleeps: {newcomer_sleeps}, new phone under the old name: {keeps_name}");
        let [near, far] = [CY, DAN].map(|member| self.members[member].gateway());
        let [crew, office, drill, taken] =
            ["crew", "office", "drill", "taken"].map(|id| GroupId::new(id).expect("a short id"));

        // In port. Those ashore whom Kim invites later share another group with her.
        let (ada, pat) = (self.sign_in("ada", SHORE).await?, self.sign_in("pat", SHORE).await?);
        let (shy, twice) = (self.sign_in("shy", SHORE).await?, self.sign_in("twice", SHORE).await?);
        let (mut kim, mut phone) =
            (self.sign_in("kim", near).await?, self.sign_in("lou;device=phone", far).await?);
        let (mut new, banned) = (self.sign_in("new", far).await?, self.sign_in("banned", near).await?);
        let (thief, owner) =
            (self.sign_in("oli;device=stolen", near).await?, self.sign_in("oli;device=home", SHORE).await?);
        let setup =
            GroupSetup::new().member_rights([Right::Add].into_iter().collect()).invite(ids(&[&kim, &phone]));
        ada.create_group_with(demls(&crew), setup).await?;
        kim.create_group_with(demls(&office), GroupSetup::new().invite(ids(&[&pat, &shy, &twice]))).await?;
        self.until("the crew's group", || unsettled(&crew, &[&ada, &kim, &phone])).await?;
        sleep(NOTICED_WITHIN).await;

        self.cut(0, Outage::Silent);
        if restarts {
            self.world.end_gateway(near, End::PowerLost)?;
            self.world.start_gateway(near)?;
            sleep(PINGED_WITHIN + RECONNECTED_WITHIN).await;
        }
        if is_noticed {
            sleep(NOTICED_WITHIN).await;
            let refused =
                timeout(Duration::from_secs(1), kim.invite(&office, &[ClientId::new("stranger")?])).await;
            ensure!(
                matches!(&refused, Ok(Err(Error::Call(error))) if error.is_cut_off()),
                "an unknown invitee gets {refused:?}"
            );
            kim.waiting_changes()?
                .iter()
                .try_for_each(|change| kim.cancel_change(change.group.as_ref(), change.id).map(drop))?;
        }
        aboard("a message", kim.send(&crew, "before")).await?;
        aboard("inviting", kim.invite(&crew, &ids(&[&new, &pat]))).await?;
        joins(&new, &crew).await?;
        aboard("a newcomer's message", new.send(&crew, "reporting")).await?;
        aboard("a message", kim.send(&crew, "welcome")).await?;

        phone.close().await;
        let spare = aboard(
            "signing in",
            self.sign_in(if keeps_name { "lou;device=phone" } else { "lou;device=spare" }, far),
        )
        .await?;
        if !keeps_name {
            aboard("revoking", spare.revoke_device(phone.id())).await?;
        }
        joins(&spare, &crew).await?;
        aboard("a new device's message", spare.send(&crew, "new phone")).await?;
        aboard("blocking", spare.block(shy.id())).await?;
        ensure!(
            phone
                .send(&crew, "from the sea")
                .await
                .is_err_and(|error| matches!(error, Error::Call(call) if call.is_revoked())),
            "the lost phone sends"
        );

        let setup = GroupSetup::new()
            .name("Fire")
            .member_rights(Rights::ADMINS_ONLY)
            .invite(ids(&[&new, &spare, &pat]));
        aboard("creating a group", kim.create_group_with(demls(&drill), setup)).await?;
        joins(&new, &drill).await?;
        aboard("a message in a new group", new.send(&drill, "on deck")).await?;

        let mut tablets = None;
        match ashore {
            Ashore::Nothing => {}
            Ashore::Commit => _ = ada.update(&crew).await?,
            Ashore::RightLost => ada.set_member_rights(&crew, Rights::ADMINS_ONLY).await?,
            Ashore::Conflicts => {
                let invitees = [ids(&[&shy, &twice, &banned]), vec![thief.id().clone()]].concat();
                aboard("inviting", kim.invite(&crew, &invitees)).await?;
                joins(&banned, &crew).await?;
                aboard("creating a group", kim.create_group(demls(&taken))).await?;
                let at_sea = aboard("signing in", self.sign_in("oli;device=tablet", near)).await?;
                tablets = Some((at_sea, self.sign_in("oli;device=tablet", SHORE).await?));
                ada.create_group(demls(&taken)).await?;
                ada.invite(&crew, &ids(&[&twice])).await?;
                ada.set_role(&crew, banned.id(), Role::Banned).await?;
                shy.block(kim.id()).await?;
                owner.revoke_device(thief.id()).await?;
            }
        }
        sleep(ABOARD_WITHIN).await;
        if inviter_stays_away {
            kim.close().await;
        }
        if newcomer_sleeps {
            new.close().await;
        }
        aboard("a message", spare.send(&crew, "land ho")).await?;

        self.mend(0, Outage::Silent);
        for is_complete in [false, true] {
            if is_complete {
                kim.open();
                new.open();
            }
            let members = match ashore {
                Ashore::Nothing | Ashore::Commit => vec![&ada, &kim, &spare, &new, &pat],
                // The revocation ends only the stolen device's part of the invitation.
                Ashore::Conflicts => {
                    let on_land = tablets.iter().map(|(_, on_land)| on_land);
                    [&ada, &kim, &spare, &new, &pat, &twice, &owner].into_iter().chain(on_land).collect()
                }
                Ashore::RightLost => vec![&ada, &kim, &spare],
            };
            self.until("the members of the crew's group", || unsettled(&crew, &members)).await?;
            // An addition that does not stand would be repeated within this time.
            sleep(NOTICED_WITHIN).await;
            unsettled(&crew, &members)
                .map_or(Ok(()), |wrong| bail!("the members have changed again: {wrong}"))?;
        }
        self.until("the new group", || unsettled(&drill, &[&kim, &new, &spare, &pat])).await?;
        ensure!(
            pat.shared_name(&drill)?.as_deref() == Some("Fire") && pat.roles(&drill)?.is_some(),
            "the new group lacks its name or roles"
        );
        ada.send(&crew, "home").await?;
        let said = ["before", "reporting", "welcome", "new phone", "land ho", "home"];
        let mut readers = vec![(&ada, &said[..]), (&kim, &said), (&spare, &said[3..])];
        match ashore {
            Ashore::RightLost => readers.push((&new, &said[1..4])),
            _ => readers.extend([(&new, &said[1..]), (&pat, &said[1..])]),
        }
        let unread = || {
            readers
                .iter()
                .find_map(|(reader, texts)| reader.lacks(&crew, texts))
                .or_else(|| pat.lacks(&drill, &["on deck"]))
        };
        self.until("all messages", unread).await?;
        ensure!(
            new.lacks(&crew, &said[..1]).is_some() && phone.lacks(&crew, &said[3..4]).is_some(),
            "a message is read outside a membership"
        );

        let home = self.sign_in("lou;device=home", SHORE).await?;
        let devices: BTreeSet<_> = home.devices().await?.into_iter().map(|device| device.id).collect();
        ensure!(
            devices == [home.id().clone(), spare.id().clone()].into(),
            "ashore, lou has the devices {devices:?}"
        );
        ensure!(home.blocked().await? == [shy.id().clone()], "the block has not come ashore");

        let warning =
            ada.notices(&crew)?.into_iter().find(|notice| matches!(notice, Notice::Overstepped { .. }));
        ensure!(warning.is_none(), "ada is warned of an honest change: {warning:?}");
        let is_withdrawn = |notice: &Notice| matches!(notice, Notice::InvitationWithdrawn { .. });
        if ashore == Ashore::RightLost {
            ensure!(
                !new.is_in(&crew) && new.was_told(&crew, is_withdrawn),
                "the newcomer is not told that it is out"
            );
        }
        if let Some((at_sea, on_land)) = tablets {
            ensure!(
                !banned.is_in(&crew) && banned.was_told(&crew, is_withdrawn),
                "the banned invitee is not told"
            );
            ensure!(
                kim.was_told(&crew, |notice| matches!(notice, Notice::InvitedTwice { .. })),
                "kim is not told of the other invitation"
            );
            let failed: BTreeSet<_> =
                kim.take_failed_changes()?.into_iter().map(|failed| failed.change.subject).collect();
            let is_shy = |notice: &Notice| matches!(notice, Notice::InvitationWithdrawn { member } if member == b"shy");
            ensure!(
                failed.iter().eq(["banned"]) && kim.was_told(&crew, is_shy),
                "kim is told of the failures {failed:?}"
            );
            ensure!(
                kim.was_told(&taken, |notice| matches!(notice, Notice::NotCreated { .. })),
                "kim is not told that the id was taken"
            );
            ada.send(&taken, "mine").await.context("in the group that has kept its id")?;
            on_land.devices().await.context("on the device that has kept its name")?;
            ensure!(at_sea.revocation().borrow().is_some(), "the device that has lost its name is not told");
        }
        Ok(())
    }
}
