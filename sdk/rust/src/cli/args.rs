//! What can be typed.

use std::{env, fs::File, io::Read, path::PathBuf};

use anyhow::{Context, ensure};
use clap::{Parser, Subcommand};
use mls_client::{Policy, Security};
use serde::{Deserialize, Serialize};
use zeroize::Zeroizing;

/// Command-line client for end-to-end encrypted groups (MLS, RFC 9420) on a Concordat gateway.
#[derive(Debug, Parser)]
#[command(version, after_help = FIRST_CONVERSATION)]
pub(crate) struct Args {
    /// Gateway URL: https://host:port, or http://host:port for a gateway that runs with --insecure-dev.
    #[arg(long, env = "CONCORDAT_GATEWAY", default_value = "http://127.0.0.1:7400", global = true)]
    pub(super) gateway: String,

    /// State file: the local database with this client's identity, groups and messages
    /// [default: mls-client.state in the user's data folder].
    #[arg(long, env = "CONCORDAT_STATE", global = true)]
    state: Option<PathBuf>,

    /// File with the key that encrypts the state file: 64 hex digits (from `openssl rand -hex 32`) or 32 raw
    /// bytes. An unencrypted state file is encrypted immediately and requires the key from then on.
    #[arg(long, env = "CONCORDAT_STATE_KEY_FILE", value_name = "FILE", global = true)]
    state_key_file: Option<PathBuf>,

    /// Refuse an unencrypted state file instead of encrypting it, because anyone who can write the file could have
    /// put it there. Needs --state-key-file.
    #[arg(long, env = "CONCORDAT_REQUIRE_ENCRYPTED_STATE", global = true)]
    pub(super) require_encrypted_state: bool,

    /// Cipher suite of a new identity, and so of all its groups: x25519, p256, x25519-chacha or p384 [default:
    /// x25519 if the gateway allows it, and else the first in its list].
    #[arg(long, env = "CONCORDAT_CIPHER_SUITE", value_name = "SUITE", global = true)]
    pub(super) cipher_suite: Option<String>,

    /// File with an account key that all your devices share, in the same format as the state key. Your
    /// devices use it to sync verified keys, and to encrypt read positions. The service cannot read that data.
    #[arg(long, env = "CONCORDAT_ACCOUNT_KEY_FILE", value_name = "FILE", global = true)]
    account_key_file: Option<PathBuf>,

    /// CA certificates to trust for the gateway (PEM). Defaults to the system's trust store.
    #[arg(long, env = "CONCORDAT_CA", value_name = "FILE", global = true)]
    ca: Option<PathBuf>,

    /// Client certificate (PEM). Its SAN URI identifies the client.
    #[arg(long, env = "CONCORDAT_CERT", value_name = "FILE", global = true)]
    cert: Option<PathBuf>,

    /// Private key of the client certificate (PEM).
    #[arg(long, env = "CONCORDAT_KEY", value_name = "FILE", global = true)]
    key: Option<PathBuf>,

    /// File with this client's token (JWT).
    #[arg(long, env = "CONCORDAT_TOKEN_FILE", value_name = "FILE", global = true)]
    token_file: Option<PathBuf>,

    #[command(subcommand)]
    pub(super) command: Command,
}

impl Args {
    /// Returns the client's credentials and the CAs that it trusts.
    pub(super) fn security(&self) -> anyhow::Result<Security> {
        let certificate = match (&self.cert, &self.key) {
            (Some(cert), Some(key)) => Some((cert.clone(), key.clone())),
            (None, None) => None,
            _ => anyhow::bail!("--cert and --key must be used together: pass both"),
        };
        Ok(Security { ca: self.ca.clone(), certificate, token: self.token_file.clone() })
    }

    /// Reads the state file's encryption key, if one is configured.
    pub(super) fn state_key(&self) -> anyhow::Result<Option<Zeroizing<[u8; 32]>>> {
        anyhow::ensure!(
            self.state_key_file.is_some() || !self.require_encrypted_state,
            "--require-encrypted-state needs a key: pass --state-key-file"
        );
        self.state_key_file.as_deref().map(|file| Args::key_in(file, "state")).transpose()
    }

    /// Reads the key for the account's records, if one is configured.
    pub(super) fn account_key(&self) -> anyhow::Result<Option<Zeroizing<[u8; 32]>>> {
        self.account_key_file.as_deref().map(|file| Args::key_in(file, "account")).transpose()
    }

    pub(super) fn key_in(file: &std::path::Path, of: &str) -> anyhow::Result<Zeroizing<[u8; 32]>> {
        let mut read = Zeroizing::new(Vec::with_capacity(KEY_FILE_BYTES_MAX));
        File::open(file)
            .and_then(|file| file.take(KEY_FILE_BYTES_MAX as u64).read_to_end(&mut read))
            .with_context(|| format!("cannot read the {of} key from {}", file.display()))?;
        let mut key = Zeroizing::new([0; 32]);
        // 32 printable characters are a password, or half a key.
        if read.len() == key.len()
            && !read.iter().all(|byte| byte.is_ascii_graphic() || b" \r\n".contains(byte))
        {
            key.copy_from_slice(&read);
        } else {
            ensure!(
                hex::decode_to_slice(read.trim_ascii(), &mut *key).is_ok(),
                "{} is not a valid key file: expected 64 hex digits or 32 random bytes; create a key with `openssl rand -hex 32`",
                file.display()
            );
        }
        Ok(key)
    }
}

/// Maximum bytes read from a key file. Leaves room for whitespace around the key.
const KEY_FILE_BYTES_MAX: usize = 256;

const FIRST_CONVERSATION: &str = "\
A first conversation (start a gateway with `mls-gateway dev`, and use two terminals):
  ann$ export CONCORDAT_STATE=/tmp/ann.state         bob$ export CONCORDAT_STATE=/tmp/bob.state
  ann$ mls-client identity ann                       bob$ mls-client identity bob
  ann$ mls-client create
  ann$ mls-client invite bob                         bob$ mls-client join
  ann$ mls-client send 'hello, bob'                  bob$ mls-client watch --talk
  ann$ mls-client watch --talk

Each client needs its own state file. Several terminals can share it, so other commands work while `watch` runs.
Select a group with --group: its id, an id prefix, or the local name set with `name`. With only one group, you can omit it.
If the gateway was reset, the same commands work again. Use `forget` to delete the groups that no longer exist.

A person can have several devices, each with its own state file. Inviting or removing `ann` applies to all of her devices.
  mls-client identity ann --device phone     `ann;device=phone` joins ann's groups automatically
  mls-client devices                         lists your devices; `revoke phone` revokes a lost one
  mls-client invitations                     lists pending invitations; then `accept` or `decline`
  mls-client roles --preset admins-only      then `role bob admin`, `role eve banned`
  mls-client history                         shows messages with sender and time

Messages have ids, which `timeline` shows. The first digits of an id are enough.
  mls-client post 'lunch?'                   prints the id; then `react`, `edit` or `delete-message`
  mls-client search lunch                    finds messages in all groups; then `timeline --around ID`
  mls-client timeline --unread --changes     goes to the first unread message, with who joined or left
  mls-client retry ID                        sends again what is marked as not sent; `discard ID` deletes it

If something does not work, `mls-client status` shows the cause and how to fix it.";

/// The subcommands.
#[derive(Debug, Subcommand, Serialize, Deserialize)]
pub(super) enum Command {
    /// Create an identity and publish its KeyPackages so that others can invite it. Run it again if the
    /// gateway was reset. Without a name, show the current identity.
    Identity {
        /// Name that others use for this client: 1 to 128 bytes, unique at the gateway.
        name: Option<String>,
        /// Name of this device, such as `phone`. The device joins the groups that your other devices are in.
        #[arg(long, value_name = "DEVICE", requires = "name")]
        #[serde(default)]
        device: Option<String>,
    },
    /// Create a group.
    Create {
        /// Kind of group. It cannot be changed later.
        #[arg(long, value_enum, default_value_t = KindArg::Mls)]
        kind: KindArg,
        /// With `--kind dimls`: another member. Repeat the flag for each member. Members cannot be added
        /// later.
        #[arg(long, value_name = "NAME")]
        with: Vec<String>,
        /// With `--kind dimls`: an existing group that the new group replaces, with the members given by
        /// `--with`. The old group's members are notified.
        #[arg(long, value_name = "GROUP", requires = "with")]
        after: Option<String>,
        /// Local name for the group. Only you see it.
        #[arg(long)]
        name: Option<String>,
        /// Region that stores the group, such as `eu`. It cannot be changed later. The default is the
        /// gateway's region.
        #[arg(long, value_name = "REGION")]
        #[serde(default)]
        region: Option<String>,
        #[command(flatten)]
        retention: RetentionArgs,
    },
    /// Work with groups of kind `dimls`.
    Dgroup {
        /// Prefix of the group's id. Required if this client is in several such groups.
        #[arg(long)]
        id: Option<String>,
        /// The operation to run.
        #[command(subcommand)]
        command: DgroupCommand,
    },
    /// Add people to a group, with all their devices. Anyone who cannot be invited is reported, and the
    /// others are still added.
    Invite {
        /// Names of the people to add.
        #[arg(required = true)]
        clients: Vec<String>,
        #[command(flatten)]
        group: GroupArg,
    },
    /// Join the groups that this client was invited to.
    Join {
        /// How long to wait for an invitation, in seconds.
        #[arg(long, default_value_t = 2)]
        wait: u64,
    },
    /// List pending invitations and who sent them, without accepting any. Other members see you as a member
    /// until you decline.
    Invitations {
        /// How long to wait for an invitation, in seconds.
        #[arg(long, default_value_t = 2)]
        wait: u64,
    },
    /// Accept an invitation listed by `invitations`.
    Accept {
        #[command(flatten)]
        group: GroupArg,
    },
    /// Decline an invitation listed by `invitations`: leave the group with all your devices and delete its
    /// messages.
    Decline {
        #[command(flatten)]
        group: GroupArg,
    },
    /// Send a message to a group.
    Send {
        /// Message text. Multiple words are joined with spaces.
        #[arg(required = true)]
        text: Vec<String>,
        /// Do not trigger push notifications for this message.
        #[arg(long)]
        #[serde(default)]
        quiet: bool,
        /// Deliver only to members who are running `watch` now, like a typing indicator. The message is not
        /// stored and may be lost.
        #[arg(long, conflicts_with_all = ["quiet", "queue"])]
        #[serde(default)]
        transient: bool,
        /// Only add the message to the outbox, without contacting the gateway. See `waiting`, `cancel` and
        /// `flush`.
        #[arg(long)]
        #[serde(default)]
        queue: bool,
        #[command(flatten)]
        group: GroupArg,
    },
    /// Show a group's latest messages: number, time of acceptance (UTC), sender and text.
    History {
        /// Show only messages before the one with this number.
        #[arg(long, value_name = "NUMBER")]
        before: Option<u64>,
        /// Number of messages to show.
        #[arg(long, short = 'n', default_value_t = 20, value_parser = clap::value_parser!(u32).range(1..))]
        count: u32,
        #[command(flatten)]
        group: GroupArg,
    },
    #[command(flatten)]
    Timeline(super::timeline::TimelineCommand),
    /// List your messages and changes that are not in the log yet, including account changes. Each is
    /// `queued`, or `submitted` and awaiting a response.
    Waiting {
        #[command(flatten)]
        group: GroupArg,
    },
    /// Cancel a message or a change that is still queued.
    Cancel {
        /// Number of the message or change, as listed by `waiting`.
        number: u64,
        /// The number refers to an account change, such as a block.
        #[arg(long, conflicts_with = "id")]
        #[serde(default)]
        account: bool,
        #[command(flatten)]
        group: GroupArg,
    },
    /// Apply pending changes and send the messages in the outbox.
    Flush {
        #[command(flatten)]
        group: GroupArg,
    },
    /// Show a group's stored messages, then new ones as they arrive, until interrupted.
    Watch {
        #[command(flatten)]
        group: GroupArg,
        /// Send each line that you type as a message.
        #[arg(long)]
        talk: bool,
        /// Number of the last message that an earlier process has already shown.
        #[arg(skip)]
        shown: u64,
    },
    /// Check that the gateway and its cluster work: submit a commit to a test group, submit it again, and
    /// read it back. Needs no state file.
    Check {
        /// Also send a picture, and download it again.
        #[arg(long, env = "CONCORDAT_CHECK_ATTACHMENT")]
        attachment: bool,
        /// Client name to use for the check.
        #[arg(long, default_value = "concordat-check")]
        name: String,
    },
    /// Show this client, its groups of all kinds with their notices (new keys, missed entries), and whether
    /// the gateway is reachable.
    Status,
    /// Give a group a local name that only you see. You can pass it to --group.
    Name {
        /// The local name. Omit it to remove the name and refer to the group by its id.
        name: Option<String>,
        #[command(flatten)]
        group: GroupArg,
    },
    /// Set the group name that all members see. Servers cannot read it. --group does not accept this name,
    /// because other members can change it.
    Rename {
        /// The new name. Multiple words are joined with spaces.
        #[arg(required = true)]
        name: Vec<String>,
        #[command(flatten)]
        group: GroupArg,
    },
    /// Show a group's roles and permissions, or set the permissions of non-admin members. Only the creator
    /// can enable roles, and becomes the admin by doing so.
    Roles {
        /// Predefined permissions for non-admin members.
        #[arg(long, value_enum)]
        preset: Option<PresetArg>,
        /// Comma-separated permissions for non-admin members. Every member can always send messages, rotate
        /// keys, leave, and add their own devices.
        #[arg(long, value_enum, value_name = "RIGHTS", value_delimiter = ',', conflicts_with = "preset")]
        members_may: Vec<RightArg>,
        #[command(flatten)]
        group: GroupArg,
    },
    /// Set a person's role in a group: admin, ordinary member or banned.
    Role {
        /// Name of the person.
        person: String,
        /// The new role.
        #[arg(value_enum)]
        role: RoleArg,
        #[command(flatten)]
        group: GroupArg,
    },
    /// Delete a group and its messages from the state file. Use it for a group that you have left or whose
    /// gateway no longer exists.
    Forget {
        #[command(flatten)]
        group: GroupArg,
        /// Delete the group even if you are still a member. Other members are not notified, so run `leave`
        /// first if you can.
        #[arg(long)]
        anyway: bool,
    },
    /// Delete a group from the service, for all members. You must have created it, or it must have been
    /// closed for 30 days.
    Delete {
        #[command(flatten)]
        group: GroupArg,
        /// Confirm the deletion. Other members lose the messages that they have not read yet.
        #[arg(long)]
        yes: bool,
    },
    /// Verify members' identities: show their keys, and mark a key as verified after comparing safety
    /// numbers.
    Verify {
        /// Person or device whose safety numbers to show. Omit it to list all keys.
        member: Option<String>,
        /// The safety number that this member sees for you. If it matches yours, their key is marked as
        /// verified in all groups.
        number: Vec<String>,
        #[command(flatten)]
        group: GroupArg,
    },
    /// Rotate this client's keys in a group.
    Update {
        #[command(flatten)]
        group: GroupArg,
    },
    /// Remove people from a group with all their devices, or remove one device by its id.
    Remove {
        /// Names of the people, or ids of the devices, to remove.
        #[arg(required = true)]
        clients: Vec<String>,
        #[command(flatten)]
        group: GroupArg,
    },
    /// Leave a group with all your devices. This asks the other members to commit your removal.
    Leave {
        #[command(flatten)]
        group: GroupArg,
    },
    /// Rejoin a group that this client can no longer follow, without an invitation, or join a group by its
    /// full id.
    Rejoin {
        /// Accept the gateway's state of the group although no known member has signed it. A dishonest
        /// gateway could have forged it, so check the members afterwards.
        #[arg(long)]
        trust_gateway: bool,
        #[command(flatten)]
        group: GroupArg,
    },
    /// List your devices.
    Devices,
    /// Permanently revoke one of your devices, such as a lost one. Every gateway rejects its requests, and it
    /// is removed from its groups.
    Revoke {
        /// Device name, such as `phone`, or device id as listed by `devices`.
        device: String,
    },
    /// Mute a conversation on all your devices, so that it causes no push notification.
    Mute {
        /// End the muting after this many seconds. By default it lasts until `unmute`.
        #[arg(long = "for", value_name = "SECONDS")]
        seconds: Option<u64>,
        #[command(flatten)]
        group: GroupArg,
    },
    /// End the muting of a conversation.
    Unmute {
        #[command(flatten)]
        group: GroupArg,
    },
    /// Block people from inviting you. They are not notified, and groups that you share are not affected.
    /// Without names, list blocked people.
    Block {
        /// Names of the people to block.
        people: Vec<String>,
    },
    /// Unblock people so that they can invite you again.
    Unblock {
        /// Names of the people to unblock.
        #[arg(required = true)]
        people: Vec<String>,
    },
    /// Permanently sign this device out. It is revoked and removed from its groups, and its local groups and
    /// messages are deleted.
    SignOut {
        /// Confirm the sign-out. It cannot be undone.
        #[arg(long)]
        yes: bool,
    },
    /// List the groups that you lost because your last device was removed before a new one joined.
    Lost {
        /// Clear the list.
        #[arg(long)]
        dismiss: bool,
    },
    /// Delete your account. All your devices are revoked and removed from their groups, and the service
    /// deletes the data that it stores for them.
    DeleteAccount {
        /// Confirm the deletion. It cannot be undone.
        #[arg(long)]
        yes: bool,
    },
}

impl Command {
    /// Whether the command may accept an invitation or mark a key as verified.
    pub(super) fn concerns_other_devices(&self) -> bool {
        matches!(
            self,
            Command::Join { .. }
                | Command::Accept { .. }
                | Command::Verify { .. }
                | Command::Send { queue: false, .. }
        )
    }

    /// Whether the command runs until it is interrupted.
    pub(super) fn watches(&self) -> bool {
        matches!(self, Command::Watch { .. } | Command::Dgroup { command: DgroupCommand::Watch { .. }, .. })
    }

    /// Whether the command can do with a state that is open for reading.
    pub(super) fn only_reads(&self) -> bool {
        use super::timeline::TimelineCommand::{Conversations, Search, Timeline};
        matches!(self, Command::History { .. } | Command::Timeline(Timeline(_) | Search(_) | Conversations))
    }

    /// Whether the command sends lines from standard input.
    pub(super) fn talks(&self) -> bool {
        matches!(self, Command::Watch { talk: true, .. })
    }

    /// Records that messages up to `number` were shown, so that a restarted command begins after them.
    pub(super) fn go_on_after(&mut self, number: u64) {
        if let Command::Watch { shown, .. }
        | Command::Dgroup { command: DgroupCommand::Watch { shown }, .. } = self
        {
            *shown = number;
        }
    }
}

/// Subcommands for groups of kind `dimls`.
#[derive(Debug, Subcommand, Serialize, Deserialize)]
pub(super) enum DgroupCommand {
    /// Join every `dimls` group that lists this client as a member.
    Join,
    /// Send a message.
    Send {
        /// Message text.
        #[arg(required = true)]
        text: Vec<String>,
    },
    /// Follow the group: show messages, add members as they join, and rotate keys.
    Watch {
        /// Number of the last message that an earlier process has already shown.
        #[arg(skip)]
        shown: u64,
    },
    /// Show the group and how far this client has processed each member's Send Group.
    Status,
    /// Leave the group permanently and delete it locally with its messages. Gateways delete it once all
    /// participants have left.
    Delete,
}

/// The kinds of groups.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum, Serialize, Deserialize)]
pub(super) enum KindArg {
    /// One agreed order of commits; unavailable without a quorum. Suits most groups: updates are smallest,
    /// and all members share one state.
    Mls,
    /// Keeps working on every side of a network partition and merges afterwards. Suits ships, field networks
    /// and federations that must stay available. A removed member may read a little longer on a side that has
    /// not seen the removal.
    Demls,
    /// Needs no agreed order and no quorum: each member has their own Send Group. Suits small groups whose
    /// gateways rarely connect. A key update costs one commit from every member, and the members are fixed at
    /// creation, with --with.
    Dimls,
}

/// Predefined permissions for non-admin members.
#[derive(Debug, Clone, Copy, clap::ValueEnum, Serialize, Deserialize)]
pub(super) enum PresetArg {
    /// Only admins can add and remove members, and rename and close the group.
    AdminsOnly,
    /// Every member can add people, rename the group and remove non-admins.
    Everybody,
}

/// A permission that a role can have.
#[derive(Debug, Clone, Copy, clap::ValueEnum, Serialize, Deserialize)]
pub(super) enum RightArg {
    /// Add people.
    Add,
    /// Remove people who are not admins.
    Remove,
    /// Change the group's policy and name.
    Policy,
    /// Close or delete the group.
    Close,
    /// Assign roles and permissions, ban people, and remove admins.
    Roles,
}

/// A person's role in a group.
#[derive(Debug, Clone, Copy, clap::ValueEnum, Serialize, Deserialize)]
pub(super) enum RoleArg {
    /// Has all permissions.
    Admin,
    /// Has the permissions listed by `roles`.
    Member,
    /// Is removed from the group and cannot be added again.
    Banned,
}

/// Log retention for a new group. The limits set by the cluster's operator still apply.
#[derive(Debug, clap::Args, Serialize, Deserialize)]
pub(super) struct RetentionArgs {
    /// Number of most recent log entries to keep. Defaults to the cluster's limit. Not for `dimls`.
    #[arg(long, value_name = "ENTRIES", value_parser = clap::value_parser!(u64).range(1..))]
    retain_entries: Option<u64>,
    /// Hours to keep log entries. Defaults to the cluster's limit. Not for `dimls`.
    #[arg(long, value_name = "HOURS", value_parser = clap::value_parser!(u32).range(1..))]
    retain_hours: Option<u32>,
}

impl RetentionArgs {
    /// Returns the policy for a new group.
    ///
    /// # Errors
    /// Fails if retention is set for a kind of group that has no log.
    pub(super) fn policy(&self, kind: KindArg) -> anyhow::Result<Policy> {
        let chosen = self.retain_entries.is_some() || self.retain_hours.is_some();
        ensure!(
            kind != KindArg::Dimls || !chosen,
            "a `dimls` group has no log: omit --retain-entries and --retain-hours"
        );
        let (retain_entries, retain_hours) =
            (self.retain_entries.unwrap_or_default(), self.retain_hours.unwrap_or_default());
        Ok(Policy { retain_entries, retain_hours, ..Policy::default() })
    }
}

/// Selects a group.
#[derive(Debug, clap::Args, Serialize, Deserialize)]
pub(super) struct GroupArg {
    /// Group id, id prefix or local name. Optional if there is only one group.
    #[arg(long = "group", short = 'g', value_name = "ID")]
    pub(super) id: Option<String>,
}

impl Args {
    /// Returns the path of the state file.
    pub(super) fn state(&self) -> anyhow::Result<PathBuf> {
        if let Some(state) = &self.state {
            return Ok(state.clone());
        }
        let absolute = |name| env::var_os(name).map(PathBuf::from).filter(|path| path.is_absolute());
        let data = absolute("XDG_DATA_HOME")
            .or_else(|| absolute("HOME").map(|home| home.join(".local/share")))
            .context(
                "neither XDG_DATA_HOME nor HOME is an absolute path; choose a state file with --state",
            )?;
        Ok(data.join("concordat/mls-client.state"))
    }
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;

    #[test]
    fn the_command_line_is_well_formed() {
        Args::command().debug_assert();
    }

    #[test]
    fn a_group_may_follow_the_words() {
        let args = Args::parse_from(["mls-client", "send", "hello", "there", "-g", "ab12"]);
        let Command::Send { text, group, .. } = args.command else { panic!("{args:?}") };
        assert_eq!((text.join(" ").as_str(), group.id.as_deref()), ("hello there", Some("ab12")));
    }

    #[test]
    fn retention_is_chosen_for_groups_whose_logs_may_be_shortened() {
        let create = |words: &[&str]| {
            let args = Args::try_parse_from([&["mls-client", "create"], words].concat()).unwrap();
            let Command::Create { kind, retention, .. } = args.command else { panic!("{words:?}") };
            retention.policy(kind)
        };
        let chosen = create(&["--retain-hours", "48"]).unwrap();
        assert_eq!((chosen.retain_entries, chosen.retain_hours), (0, 48));
        assert_eq!(create(&["--kind", "demls"]).unwrap(), Policy::default());
        assert_eq!(create(&["--kind", "demls", "--retain-entries", "5"]).unwrap().retain_entries, 5);
        assert!(create(&["--kind", "dimls", "--retain-entries", "5"]).is_err());
        assert!(Args::try_parse_from(["mls-client", "create", "--retain-hours", "0"]).is_err());
    }
}
