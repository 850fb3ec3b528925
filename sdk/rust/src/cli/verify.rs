//! Comparing keys with the people they belong to.

use anyhow::{Context, ensure};

use group_log::person::person_of;

use super::{
    args::GroupArg,
    session::{Session, client_ids},
    show,
};

/// Shows the keys of a group; or those of one person or device with their safety numbers, and marks the one whose number is given.
pub(super) async fn verify(
    session: &Session,
    member: Option<&str>,
    number: &[String],
    group: &GroupArg,
) -> anyhow::Result<()> {
    let (group, screen) = (session.logged(group.id.as_deref(), "verify").await?, &session.screen);
    if let Err(error) = async {
        session.reach().await?;
        session.client.sync(&group).await
    }
    .await
    {
        screen.note(format_args!("Showing the last known state: {error}"));
    }
    let mut keys = session.client.member_keys(&group)?;
    let wanted = client_ids(member.map(str::to_owned).as_slice())?.pop();
    keys.retain(|key| {
        wanted
            .as_ref()
            .is_none_or(|wanted| [&key.member[..], person_of(&key.member)].contains(&wanted.as_bytes()))
    });
    ensure!(
        wanted.is_none() || !keys.is_empty(),
        "nobody else in the group has that name; `verify` alone lists all"
    );
    if !number.is_empty() {
        let digits = |text: &str| text.chars().filter(char::is_ascii_digit).collect::<String>();
        let key = keys.iter_mut().find(|key| digits(&key.safety_number) == digits(&number.concat())).context(
            "that is not your safety number: check it for typos. If there is none, somebody else has a key under one of your names",
        )?;
        session.client.set_verified(&key.member, &key.signature_key, true)?;
        key.is_verified = true;
    }
    for key in &keys {
        let mark = if key.is_verified { "verified" } else { "not verified" };
        screen.say(format_args!("{:<16} {}  {mark}", show::name(&key.member), key.fingerprint()));
        if wanted.is_some() {
            screen.say(format_args!("  safety number {}", key.safety_number));
        }
    }
    if keys.iter().any(|key| !key.is_verified) {
        screen.note("Have the other person run `verify` with your name and tell you the number, face to face. Then: `verify NAME NUMBER`.");
    }
    Ok(())
}
