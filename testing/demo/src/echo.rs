//! The member that `sdk/test/test_scenarios.py` describes, on `mls-client`: `concordat-echo NAME STATE GATEWAY [CA TOKEN_FILE]`.

use std::{env, path::Path, sync::Arc};

use anyhow::bail;
use mls_client::{
    Client, ClientId, DEFAULT_CIPHERSUITE, EventKind, GrpcTransport, Identity, Options, Randomness, Security,
    Store,
};

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let arguments: Vec<_> = env::args().skip(1).collect();
    let [name, state, gateway, secured @ ..] = &arguments[..] else {
        bail!("usage: concordat-echo NAME STATE GATEWAY [CA TOKEN_FILE]")
    };
    let (id, mut store) = (ClientId::new(name.clone())?, Store::open(Path::new(state))?);
    if Identity::load(&store)?.is_none() {
        Identity::create(&mut store, id.clone(), DEFAULT_CIPHERSUITE)?;
    }
    let security = Security {
        ca: secured.first().map(Into::into),
        certificate: None,
        token: secured.get(1).map(Into::into),
    };
    let transport = Arc::new(GrpcTransport::secured(gateway, &id, &security)?);
    let client = Client::new(store, transport, Options::default(), Randomness::from_os())?;
    client.publish_key_packages().await?;
    let (mut events, _running) = (client.events(), client.start());
    println!("ready");
    loop {
        let event = events.recv().await?;
        let EventKind::MessageReceived { body, .. } = event.kind else { continue };
        let (group, text) = (&event.group, String::from_utf8(body)?);
        match &text[..] {
            text if text.starts_with("again: ") => continue,
            "ping" => {
                println!("pong");
                continue;
            }
            "renew" => {
                for _ in 0..3 {
                    client.update(group).await?;
                }
            }
            "count" => {
                for number in 0_u64.. {
                    client.send(group, format!("again: {number}")).await?;
                    println!("{number}");
                    if number % 3 == 1 {
                        client.update(group).await?;
                    }
                }
            }
            _ => {}
        }
        client.send(group, format!("again: {text}")).await?;
    }
}
