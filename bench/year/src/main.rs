//! The native part of `npm run bench` in `sdk/typescript`, which measures a year of one person's messages.
//!
//! `concordat-year write FOLDER GATEWAY TENTHS` writes the year. `concordat-year device FOLDER GATEWAY NAME` is a device of its reader, and takes the commands
//! of `sdk/typescript/bench/device.ts`, one on each line. The folder has `ca.pem`, and `PERSON.token` for each person.

mod write;

use std::{env, io, path::Path, time::Duration};

use anyhow::{Context, bail, ensure};
use mls_client::{
    Security,
    app::{App, Connect, PushKind, PushService, Search, read_notification},
};

const READER: &str = "ann";
/// As in `sdk/typescript/bench/device.ts`.
const REPEATS: usize = 40;

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    match &Vec::from_iter(env::args().skip(1))[..] {
        [role, folder, gateway, tenths] if role == "write" => {
            write::year(Path::new(folder), gateway, tenths.parse()?).await
        }
        [role, folder, gateway, name] if role == "device" => device(Path::new(folder), gateway, name).await,
        _ => bail!("run `npm run bench` in sdk/typescript, which starts this program"),
    }
}

fn security(folder: &Path, person: &str) -> Security {
    let token = Some(folder.join(format!("{person}.token")));
    Security { ca: Some(folder.join("ca.pem")), certificate: None, token }
}

async fn device(folder: &Path, gateway: &str, name: &str) -> anyhow::Result<()> {
    let mut options = Connect::new(READER, folder.join(format!("{name}.state")));
    (options.device, options.gateway, options.security) =
        (Some(name.into()), gateway.into(), security(folder, READER));
    let mut open = None;
    for line in io::stdin().lines() {
        let line = line?;
        let (command, argument) = line.split_once(' ').unwrap_or((&line, ""));
        let mut count = 0;
        match command {
            "start" => {}
            "connect" => {
                let (app, mut events) = App::connect(options.clone()).await?;
                tokio::spawn(async move { while events.next().await.is_some() {} });
                open = Some(app);
            }
            "preview" => {
                let shown = read_notification(&options, argument, Duration::from_secs(25)).await;
                ensure!(shown.kind == PushKind::Message, "{shown:?}");
            }
            "close" => {
                if let Some(app) = open.take() {
                    app.stop().await;
                }
            }
            _ => count = perform(open.as_ref().context("not connected")?, command, argument).await?,
        }
        println!("{count}");
    }
    Ok(())
}

async fn perform(app: &App, command: &str, argument: &str) -> anyhow::Result<usize> {
    match command {
        "list" => return Ok(app.conversations()?.len()),
        "sync" => app.sync().await?,
        "register" => app.register_push(PushService::Apns, argument).await?,
        "update" => app.group(argument)?.update().await?,
        "notify" => return Ok(app.take_notifications()?.len()),
        "count" => return Ok(app.group(argument)?.messages(0, usize::MAX)?.len()),
        "index" => while !app.search(&Search::new("nothing"))?.is_complete {},
        "search" => {
            for word in 0..REPEATS {
                app.search(&Search::new(format!("w{word}x")))?;
            }
        }
        "send" => {
            let group = app.direct(argument, mls_client::app::GroupKind::Mls).await?;
            for _ in 0..REPEATS {
                group.send([b'x'; 100]).await?;
            }
        }
        _ => bail!("there is no command {command}"),
    }
    Ok(0)
}
