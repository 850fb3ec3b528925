//! Joins every group that it is invited to, and prints what is said there: each message once, also if it was stopped meanwhile.
//! A beginning for a bot, an archive or a bridge. Start `mls-gateway dev` first, then:
//!
//! ```sh
//! cargo run -p mls-client --example follow -- carol /tmp/carol.state
//! mls-client invite carol      # in another terminal, as a member of a group
//! ```

use std::{env, error::Error, path::Path, sync::Arc};

use mls_client::{
    Client, ClientId, DEFAULT_CIPHERSUITE, GrpcTransport, Identity, Options, Randomness, Store,
};
use tokio::{signal, sync::broadcast::error::RecvError};

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let mut arguments = env::args().skip(1);
    let (Some(name), Some(file)) = (arguments.next(), arguments.next()) else {
        return Err("expected a name and a state file, such as: carol /tmp/carol.state".into());
    };
    let gateway = env::var("CONCORDAT_GATEWAY").unwrap_or_else(|_| "http://127.0.0.1:7400".to_owned());
    let client = open(&name, Path::new(&file), &gateway)?;

    let mut events = client.events();
    let at_work = client.start();
    println!("{name} can be invited; Ctrl-C ends this");
    loop {
        print_new(&client)?;
        // Events only say that there is something: what counts is in the state file.
        tokio::select! {
            event = events.recv() => match event {
                Ok(_) | Err(RecvError::Lagged(_)) => {}
                Err(RecvError::Closed) => break,
            },
            pressed = signal::ctrl_c() => {
                pressed?;
                break;
            }
        }
    }
    at_work.stop().await;
    Ok(())
}

/// The client in `file`; a new one if there is none yet.
fn open(name: &str, file: &Path, gateway: &str) -> Result<Client, Box<dyn Error>> {
    let mut store = Store::open(file)?;
    let identity = match Identity::load(&store)? {
        Some(identity) => identity,
        None => Identity::create(&mut store, ClientId::new(name.to_owned())?, DEFAULT_CIPHERSUITE)?,
    };
    let transport = Arc::new(GrpcTransport::new(gateway, identity.client_id())?);
    Ok(Client::new(store, transport, Options::default(), Randomness::from_os())?)
}

/// Prints the messages that are in the state file, and deletes them there. After a crash between the two they are printed again.
fn print_new(client: &Client) -> Result<(), Box<dyn Error>> {
    for view in client.groups()? {
        loop {
            let messages = client.messages(&view.group, 0, 100)?;
            let Some(last) = messages.last() else { break };
            for message in &messages {
                let sender = String::from_utf8_lossy(&message.sender);
                let body = String::from_utf8_lossy(&message.body);
                // Quoted: what others write must not give commands to this terminal.
                println!("{sender:?} says {body:?}");
            }
            client.forget_messages(&view.group, last.seq)?;
        }
    }
    Ok(())
}
