//! Writes the year: for each tenth, 20 direct conversations, 10 teams, and 20 people with 5000 posts in the one large group.

use std::{io, path::Path, sync::Arc, time::Duration};

use anyhow::Context;
use futures::future::try_join_all;
use mls_client::{
    Client, ClientId, DEFAULT_CIPHERSUITE, GrpcTransport, Identity, Options, Randomness, Right, Rights, Role,
    Store,
    app::{App, Group, GroupKind, NewGroup, Settings},
    dimls::remote::Remote,
};

use crate::{READER, security};

/// The large group grows by so many people at a time, who write its next posts. So every member writes, and none has to read the year.
const SHIFT: usize = 4;
const POSTS_EACH: usize = 250;
const WORDS: u64 = 20_000;

/// Prints the id of the large group. Afterwards, each line of the input makes a post there, or with `delete` deletes the last one.
pub(crate) async fn year(folder: &Path, gateway: &str, tenths: usize) -> anyhow::Result<()> {
    let (mut people, rng) = (Vec::new(), Randomness::from_seed(1));
    for number in 0..20 * tenths {
        people.push(person(folder, gateway, &format!("person-{number}")).await?);
    }
    let large = large_group(&people, &rng).await?;
    for person in &people {
        post(&person.direct(READER, GroupKind::Mls).await?, 5, &rng).await?;
    }
    for (number, team) in people.windows(7).take(10 * tenths - 1).enumerate() {
        let members = team[1..].iter().map(App::person).chain([READER.into()]).collect();
        let (name, rights) = (Some(format!("Team {number}")), Some(Rights::ADMINS_ONLY));
        post(&team[0].create(NewGroup { members, name, rights, ..NewGroup::default() }).await?, 10, &rng)
            .await?;
    }
    println!("{}", large.id());
    let mut last = String::new();
    for line in io::stdin().lines() {
        match line?.trim() {
            "delete" => large.delete_message(&last).await?,
            _ => last = large.post(text(&rng)).await?,
        }
        large.flush().await?;
        println!("{last}");
    }
    Ok(())
}

async fn large_group(people: &[App], rng: &Randomness) -> anyhow::Result<Group> {
    let (name, rights) = (Some("Everybody".into()), Some([Right::Add].into_iter().collect()));
    let mut group = people[0]
        .create(NewGroup { members: vec![READER.into()], name, rights, ..NewGroup::default() })
        .await?;
    group.set_role(READER, Role::Admin).await?;
    group.set_role("outsider", Role::Banned).await?;
    for (number, shift) in people.chunks(SHIFT).enumerate() {
        group.sync().await?;
        group.invite(&Vec::from_iter(shift.iter().skip((number == 0).into()).map(App::person))).await?;
        let write = async |person: &App| {
            person.receive_invitations(Duration::ZERO).await?;
            let own = person.handle(group.id().clone());
            post(&own, POSTS_EACH, rng).await.map(|()| own)
        };
        group = try_join_all(shift.iter().map(write)).await?.pop().context("a shift is empty")?;
        eprint!("\r{} of {} posts ", (number + 1) * SHIFT * POSTS_EACH, people.len() * POSTS_EACH);
    }
    eprintln!();
    Ok(group)
}

async fn person(folder: &Path, gateway: &str, name: &str) -> anyhow::Result<App> {
    let (id, security, mut store) =
        (ClientId::new(name.to_owned())?, security(folder, name), Store::in_memory()?);
    Identity::create(&mut store, id.clone(), DEFAULT_CIPHERSUITE)?;
    let transport = Arc::new(GrpcTransport::secured(gateway, &id, &security)?);
    let options = Options { one_time_key_packages: 8, ..Options::default() };
    let client = Client::new(store, transport, options, Randomness::from_os())?;
    client.publish_key_packages().await?;
    Ok(App::new(client, Remote::new(gateway, &id, &security)?, Settings::default())?)
}

async fn post(group: &Group, count: usize, rng: &Randomness) -> anyhow::Result<()> {
    for _ in 0..count {
        group.post(text(rng)).await?;
    }
    Ok(group.flush().await?)
}

/// About 84 characters. The frequencies of its words follow Zipf's law, as in a natural language.
fn text(rng: &Randomness) -> String {
    let word =
        |_| format!("w{}x", (WORDS as f64).powf(rng.below(1 << 20) as f64 / f64::from(1 << 20)) as u64);
    Vec::from_iter((0..5 + rng.below(21)).map(word)).join(" ")
}
