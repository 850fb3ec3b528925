//! Ann starts a group, invites Bob, and both talk. Start `mls-gateway dev` first, then:
//!
//! ```sh
//! cargo run -p mls-client --example first_conversation
//! ```

use std::{env, error::Error, process, sync::Arc};

use mls_client::{
    Client, ClientId, DEFAULT_CIPHERSUITE, Event, EventKind, GrpcTransport, Identity, NewGroup, Options,
    Randomness, Store,
};
use tokio::sync::broadcast::Receiver;

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let gateway = env::var("CONCORDAT_GATEWAY").unwrap_or_else(|_| "http://127.0.0.1:7400".to_owned());
    let (ann, bob) = (client("ann", &gateway)?, client("bob", &gateway)?);
    // In the background a client takes in invitations, follows its groups, and reconnects.
    let (ann_at_work, bob_at_work) = (ann.start(), bob.start());
    let mut heard_by_ann = ann.events();
    let mut heard_by_bob = bob.events();

    // Whoever publishes KeyPackages can be invited, also while being away.
    bob.publish_key_packages().await?;
    let group = ann.create_group(NewGroup::default()).await?;
    ann.invite(&group, &[bob.id().clone()]).await?;

    ann.send(&group, "hello, bob").await?;
    println!("bob reads {:?}", next_message(&mut heard_by_bob).await?);
    bob.send(&group, "hello, ann").await?;
    println!("ann reads {:?}", next_message(&mut heard_by_ann).await?);

    // Members with the same authenticator are in the same state, and nobody else is in it.
    let (hers, his) = (ann.sync(&group).await?, bob.sync(&group).await?);
    assert_eq!(hers.epoch_authenticator, his.epoch_authenticator, "the members do not agree");
    println!("both are in epoch {}", hers.epoch);

    ann_at_work.stop().await;
    bob_at_work.stop().await;
    Ok(())
}

/// A new client. This one forgets everything in the end; [`Store::open`] keeps it in a file.
fn client(name: &str, gateway: &str) -> Result<Client, Box<dyn Error>> {
    // Another run is another person.
    let id = ClientId::new(format!("{name}-{}", process::id()))?;
    let mut store = Store::in_memory()?;
    Identity::create(&mut store, id.clone(), DEFAULT_CIPHERSUITE)?;
    let transport = Arc::new(GrpcTransport::new(gateway, &id)?);
    Ok(Client::new(store, transport, Options::default(), Randomness::from_os())?)
}

async fn next_message(events: &mut Receiver<Event>) -> Result<String, Box<dyn Error>> {
    loop {
        if let EventKind::MessageReceived { body, .. } = events.recv().await?.kind {
            return Ok(String::from_utf8_lossy(&body).into_owned());
        }
    }
}
