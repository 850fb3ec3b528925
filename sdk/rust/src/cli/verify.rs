//! Verifying the members' keys by their safety numbers.

use anyhow::{Context, ensure};

use super::{args::GroupArg, commands::covers, session::Session, show};

/// Shows the keys of a group; or those of one person or device with their safety numbers, and marks the one whose number is given.
pub(super) async fn verify(
    session: &Session,
    member: Option<&str>,
    number: &[String],
    group: &GroupArg,
) -> anyhow::Result<()> {
    let (group, screen) = (session.with_log(group, "verify").await?, &session.screen);
    session.refresh(&group).await;
    let select = || {
        let keys = group.keys()?.into_iter();
        anyhow::Ok(Vec::from_iter(keys.filter(|key| member.is_none_or(|name| covers(name, &key.member)))))
    };
    let mut keys = select()?;
    ensure!(
        member.is_none() || !keys.is_empty(),
        "nobody else in the group has that name; `verify` alone lists all"
    );
    if !number.is_empty() {
        let digits = |text: &str| text.chars().filter(char::is_ascii_digit).collect::<String>();
        let key = keys.iter().find(|key| digits(&key.safety_number) == digits(&number.concat())).context(
            "that is not your safety number: check it for typos. If there is none, somebody else has a key under one of your names",
        )?;
        session.app.set_verified(&key.member, &key.signature_key, true)?;
        keys = select()?;
    }
    for key in &keys {
        let mark = if key.is_verified { "verified" } else { "not verified" };
        screen.say(format_args!("{:<16} {}  {mark}", show::person(&key.member), key.fingerprint));
        if member.is_some() {
            screen.say(format_args!("  safety number {}", key.safety_number));
        }
    }
    if keys.iter().any(|key| !key.is_verified) {
        screen.note("Have the other person run `verify` with your name and tell you the number, face to face. Then: `verify NAME NUMBER`.");
    }
    Ok(())
}
