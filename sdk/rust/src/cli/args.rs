//! What can be typed.

use std::{env, fs::File, io::Read, path::PathBuf};

use anyhow::{Context, ensure};
use clap::{Parser, Subcommand};
use mls_client::{Policy, Security};
use serde::{Deserialize, Serialize};
use zeroize::Zeroizing;

/// Talk in end-to-end encrypted groups (MLS, RFC 9420) over a Concordat gateway.
#[derive(Debug, Parser)]
#[command(version, after_help = FIRST_CONVERSATION)]
pub(crate) struct Args {
    /// The gateway to talk to: https://host:port, or http://host:port for one that runs with --insecure-dev.
    #[arg(long, env = "CONCORDAT_GATEWAY", default_value = "http://127.0.0.1:7400", global = true)]
    pub(super) gateway: String,

    /// The file that holds this client's identity, groups and messages [default: mls-client.state in the user's data folder].
    #[arg(long, env = "CONCORDAT_STATE", global = true)]
    state: Option<PathBuf>,

    /// A file with the key that the state is encrypted with: 64 hex digits, as `openssl rand -hex 32` prints them, or 32 bytes. A plain state
    /// is encrypted at once, and needs the key from then on.
    #[arg(long, env = "CONCORDAT_STATE_KEY_FILE", value_name = "FILE", global = true)]
    state_key_file: Option<PathBuf>,

    /// A file with a key, in the same form, that all your devices have. With it they share whom you have verified; the service cannot read that.
    #[arg(long, env = "CONCORDAT_ACCOUNT_KEY_FILE", value_name = "FILE", global = true)]
    account_key_file: Option<PathBuf>,

    /// The CAs whose gateways are trusted (PEM); without it those that the system trusts.
    #[arg(long, env = "CONCORDAT_CA", value_name = "FILE", global = true)]
    ca: Option<PathBuf>,

    /// This client's certificate (PEM); its SAN URI names the client.
    #[arg(long, env = "CONCORDAT_CERT", value_name = "FILE", global = true)]
    cert: Option<PathBuf>,

    /// The certificate's key (PEM).
    #[arg(long, env = "CONCORDAT_KEY", value_name = "FILE", global = true)]
    key: Option<PathBuf>,

    /// A file with this client's token (JWT).
    #[arg(long, env = "CONCORDAT_TOKEN_FILE", value_name = "FILE", global = true)]
    token_file: Option<PathBuf>,

    #[command(subcommand)]
    pub(super) command: Command,
}

impl Args {
    /// What this client shows to gateways, and whom it takes for one.
    pub(super) fn security(&self) -> anyhow::Result<Security> {
        let certificate = match (&self.cert, &self.key) {
            (Some(cert), Some(key)) => Some((cert.clone(), key.clone())),
            (None, None) => None,
            _ => anyhow::bail!("--cert and --key belong together: name both"),
        };
        Ok(Security { ca: self.ca.clone(), certificate, token: self.token_file.clone() })
    }

    /// The key of the state, if one is named.
    pub(super) fn state_key(&self) -> anyhow::Result<Option<Zeroizing<[u8; 32]>>> {
        Args::read_key(self.state_key_file.as_deref(), "state")
    }

    /// The key of the account's records, if one is named.
    pub(super) fn account_key(&self) -> anyhow::Result<Option<Zeroizing<[u8; 32]>>> {
        Args::read_key(self.account_key_file.as_deref(), "account")
    }

    fn read_key(file: Option<&std::path::Path>, of: &str) -> anyhow::Result<Option<Zeroizing<[u8; 32]>>> {
        let Some(file) = file else { return Ok(None) };
        let mut read = Zeroizing::new(Vec::with_capacity(KEY_FILE_BYTES_MAX));
        File::open(file)
            .and_then(|file| file.take(KEY_FILE_BYTES_MAX as u64).read_to_end(&mut read))
            .with_context(|| format!("cannot read the {of}'s key in {}", file.display()))?;
        let mut key = Zeroizing::new([0; 32]);
        // 32 printable characters are a password, or half a key.
        if read.len() == key.len()
            && !read.iter().all(|byte| byte.is_ascii_graphic() || b" \r\n".contains(byte))
        {
            key.copy_from_slice(&read);
        } else {
            ensure!(
                hex::decode_to_slice(read.trim_ascii(), &mut *key).is_ok(),
                "{} holds no key: that is 64 hex digits or 32 random bytes; `openssl rand -hex 32` makes one",
                file.display()
            );
        }
        Ok(Some(key))
    }
}

/// What is read of a key file: more than a key with blanks around it.
const KEY_FILE_BYTES_MAX: usize = 256;

const FIRST_CONVERSATION: &str = "\
A first conversation (start a gateway with `mls-gateway dev`, and use two terminals):
  ann$ export CONCORDAT_STATE=/tmp/ann.state         bob$ export CONCORDAT_STATE=/tmp/bob.state
  ann$ mls-client identity ann                       bob$ mls-client identity bob
  ann$ mls-client create
  ann$ mls-client invite bob                         bob$ mls-client join
  ann$ mls-client send 'hello, bob'                  bob$ mls-client watch --talk
  ann$ mls-client watch --talk

Every client needs a state file of its own. Several terminals may use it: commands work while `watch` runs.
A group is named by its id, by the beginning of it, or by the name that you gave it (`name`); with only one group it need not be named.
On another day, with a gateway that was set up anew, the same lines work again: `forget` the groups that are gone.

People have devices, each with a state file of its own. To invite or remove `ann` is to do so with all of hers.
  mls-client identity ann --device phone     `ann;device=phone` gets into ann's groups by itself
  mls-client devices                         lists them; `revoke phone` shuts a lost one out
  mls-client invitations                     says who invites you; then `accept` or `decline`
  mls-client roles --preset admins-only      then `role bob admin`, `role eve banned`
  mls-client history                         what was said, by whom and when

Something does not work? `mls-client status` says what is wrong and what to do.";

/// What to do.
#[derive(Debug, Subcommand, Serialize, Deserialize)]
pub(super) enum Command {
    /// Make an identity and let others invite it; again, if the gateway was set up anew. Without a name, show it.
    Identity {
        /// What others call this client: 1 to 128 bytes, unique at the gateway.
        name: Option<String>,
        /// Which of this person's devices this is, such as `phone`. It joins the groups that the others are in.
        #[arg(long, value_name = "DEVICE", requires = "name")]
        #[serde(default)]
        device: Option<String>,
    },
    /// Start a group.
    Create {
        /// What the group is, for good.
        #[arg(long, value_enum, default_value_t = KindArg::Mls)]
        kind: KindArg,
        /// With `--kind dimls`: the other members. They are named once, for good. Repeat for each.
        #[arg(long, value_name = "NAME")]
        with: Vec<String>,
        /// With `--kind dimls`: the group that goes on in this one, with the members of `--with`. Its members are told.
        #[arg(long, value_name = "GROUP", requires = "with")]
        after: Option<String>,
        /// What you call the group. Nobody else sees it.
        #[arg(long)]
        name: Option<String>,
        #[command(flatten)]
        retention: RetentionArgs,
    },
    /// Use groups of kind `dimls`.
    Dgroup {
        /// The beginning of the group's id, if this client is in several.
        #[arg(long)]
        id: Option<String>,
        /// What to do.
        #[command(subcommand)]
        command: DgroupCommand,
    },
    /// Add people to a group, with all their devices. Who cannot be invited is named, and the others are invited.
    Invite {
        /// Their names.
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
    /// Show who has invited you to what, without accepting it. Until you decline, the others see you as a member.
    Invitations {
        /// How long to wait for an invitation, in seconds.
        #[arg(long, default_value_t = 2)]
        wait: u64,
    },
    /// Accept an invitation that `invitations` lists.
    Accept {
        #[command(flatten)]
        group: GroupArg,
    },
    /// Decline an invitation that `invitations` lists: leave with all your devices, and delete what was said.
    Decline {
        #[command(flatten)]
        group: GroupArg,
    },
    /// Send a message to a group.
    Send {
        /// What to say; several words are put together.
        #[arg(required = true)]
        text: Vec<String>,
        /// Wake nobody's device for it.
        #[arg(long)]
        #[serde(default)]
        quiet: bool,
        /// Only to those who `watch` now, as for "is typing": it is stored nowhere, and may be lost.
        #[arg(long, conflicts_with_all = ["quiet", "queue"])]
        #[serde(default)]
        transient: bool,
        /// Only store it, which needs no gateway: see `waiting`, `cancel` and `flush`.
        #[arg(long)]
        #[serde(default)]
        queue: bool,
        #[command(flatten)]
        group: GroupArg,
    },
    /// Show a group's newest messages: number, time at which it was accepted (UTC), sender and text.
    History {
        /// Those before the message with this number.
        #[arg(long, value_name = "NUMBER")]
        before: Option<u64>,
        /// How many.
        #[arg(long, short = 'n', default_value_t = 20, value_parser = clap::value_parser!(u32).range(1..))]
        count: u32,
        #[command(flatten)]
        group: GroupArg,
    },
    /// List your messages and changes that are not in the log yet, and changes of your account: `queued`, or `submitted` without an answer so far.
    Waiting {
        #[command(flatten)]
        group: GroupArg,
    },
    /// Take back a message or a change that is still queued.
    Cancel {
        /// Its number in `waiting`.
        number: u64,
        /// It is a change of your account, such as a block.
        #[arg(long, conflicts_with = "id")]
        #[serde(default)]
        account: bool,
        #[command(flatten)]
        group: GroupArg,
    },
    /// Make the changes and send the messages that wait.
    Flush {
        #[command(flatten)]
        group: GroupArg,
    },
    /// Show a group's messages, those that were received and those that come, until interrupted.
    Watch {
        #[command(flatten)]
        group: GroupArg,
        /// Send each line that is typed.
        #[arg(long)]
        talk: bool,
        /// Messages up to this number were shown already, by a process that has ended.
        #[arg(skip)]
        shown: u64,
    },
    /// Look whether the gateway and its cluster work: submit a commit to a group of one's own, submit it again, read it back. Needs no
    /// state file.
    Check {
        /// What the client is called meanwhile.
        #[arg(long, default_value = "concordat-check")]
        name: String,
    },
    /// Show this client and its groups of all kinds, with their notices (new keys, missed entries), and whether the gateway can be reached.
    Status,
    /// Call a group by a name that only you see, and use it with --group.
    Name {
        /// The name; without one, the group is called by its id again.
        name: Option<String>,
        #[command(flatten)]
        group: GroupArg,
    },
    /// Give a group a name that all members see and no server reads. --group does not take it, since others choose it, too.
    Rename {
        /// The name; several words are put together.
        #[arg(required = true)]
        name: Vec<String>,
        #[command(flatten)]
        group: GroupArg,
    },
    /// Show who may do what in a group, or say what members may do who are no admins. The creator gives the first roles, and is the admin then.
    Roles {
        /// What members may do.
        #[arg(long, value_enum)]
        preset: Option<PresetArg>,
        /// What members may do, right by right, with commas between them. Everybody may always talk, renew keys, leave, and bring own devices.
        #[arg(long, value_enum, value_name = "RIGHTS", value_delimiter = ',', conflicts_with = "preset")]
        members_may: Vec<RightArg>,
        #[command(flatten)]
        group: GroupArg,
    },
    /// Make a person an admin of a group, ban it, or make it an ordinary member again.
    Role {
        /// Who.
        person: String,
        /// What.
        #[arg(value_enum)]
        role: RoleArg,
        #[command(flatten)]
        group: GroupArg,
    },
    /// Delete a group from the state file, with its messages: one that you have left, or whose gateway is gone.
    Forget {
        #[command(flatten)]
        group: GroupArg,
        /// Also if you are a member. Nobody is told, so `leave` first if you can.
        #[arg(long)]
        anyway: bool,
    },
    /// Delete a group at the service, for all members: one that you created, or that was closed 30 days ago.
    Delete {
        #[command(flatten)]
        group: GroupArg,
        /// Do it. The others lose what they have not read yet.
        #[arg(long)]
        yes: bool,
    },
    /// Make sure that members are who you take them for: show their keys, and mark those whose safety numbers you have compared.
    Verify {
        /// Show the safety numbers that you share with this person's devices, or with this device. Without it, list all keys.
        member: Option<String>,
        /// The number that this member is shown for you. If it is the same, the key is marked as verified, in all groups.
        number: Vec<String>,
        #[command(flatten)]
        group: GroupArg,
    },
    /// Renew this client's keys in a group.
    Update {
        #[command(flatten)]
        group: GroupArg,
    },
    /// Remove people from a group with all their devices, or one device by its id.
    Remove {
        /// Their names.
        #[arg(required = true)]
        clients: Vec<String>,
        #[command(flatten)]
        group: GroupArg,
    },
    /// Leave a group with all your devices: asks the other members to commit the removal.
    Leave {
        #[command(flatten)]
        group: GroupArg,
    },
    /// Join a group again by oneself, after losing track of it; or join one whose whole id is known.
    Rejoin {
        #[command(flatten)]
        group: GroupArg,
    },
    /// List your devices.
    Devices,
    /// Shut a lost device of yours out for good: its calls end at every gateway, and it is removed from its groups.
    Revoke {
        /// Its name, such as `phone`, or its id in `devices`.
        device: String,
    },
    /// Keep people from inviting you. They are not told, and groups that you share go on. Without names, list who is blocked.
    Block {
        /// Their names.
        people: Vec<String>,
    },
    /// Let people invite you again.
    Unblock {
        /// Their names.
        #[arg(required = true)]
        people: Vec<String>,
    },
    /// Sign this device out for good: it is revoked and removed from its groups, and its groups and messages are deleted here.
    SignOut {
        /// Do it. It cannot be undone.
        #[arg(long)]
        yes: bool,
    },
    /// List the groups that you have lost, because your last device was removed before a new one joined.
    Lost {
        /// Take them off the list.
        #[arg(long)]
        dismiss: bool,
    },
    /// Delete your account: all your devices are shut out and removed from their groups, and the service forgets what it holds for them.
    DeleteAccount {
        /// Do it. It cannot be undone.
        #[arg(long)]
        yes: bool,
    },
}

impl Command {
    /// Whether it may accept an invitation or set a verified mark.
    pub(super) fn concerns_other_devices(&self) -> bool {
        matches!(
            self,
            Command::Join { .. }
                | Command::Accept { .. }
                | Command::Verify { .. }
                | Command::Send { queue: false, .. }
        )
    }

    /// Whether it goes on until it is interrupted.
    pub(super) fn watches(&self) -> bool {
        matches!(self, Command::Watch { .. } | Command::Dgroup { command: DgroupCommand::Watch { .. }, .. })
    }

    /// Whether it sends what is typed.
    pub(super) fn talks(&self) -> bool {
        matches!(self, Command::Watch { talk: true, .. })
    }

    /// Messages up to `number` are shown: whoever does this command anew begins after them.
    pub(super) fn go_on_after(&mut self, number: u64) {
        if let Command::Watch { shown, .. }
        | Command::Dgroup { command: DgroupCommand::Watch { shown }, .. } = self
        {
            *shown = number;
        }
    }
}

/// What to do with a group of kind `dimls`.
#[derive(Debug, Subcommand, Serialize, Deserialize)]
pub(super) enum DgroupCommand {
    /// Take part in every such group that names this client.
    Join,
    /// Say something.
    Send {
        /// What.
        #[arg(required = true)]
        text: Vec<String>,
    },
    /// Follow the group: shows what is said, adds who has come, and keeps the keys fresh.
    Watch {
        /// Messages up to this number were shown already, by a process that has ended.
        #[arg(skip)]
        shown: u64,
    },
    /// Show the group, and how far this client has taken in the Send Group of each member.
    Status,
    /// Leave the group for good, and delete it here with its messages. Gateways delete it when all who took part have left.
    Delete,
}

/// The kinds of groups.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum, Serialize, Deserialize)]
pub(super) enum KindArg {
    /// One agreed order; waits while there is no quorum. Choose it for most groups: the smallest updates, one state for all.
    Mls,
    /// Goes on in every part of a partitioned network, and puts itself together again afterwards. Choose it for ships, field networks and
    /// federations that must not stand still; a removed member may read a little longer in a part that has not heard of it.
    Demls,
    /// Needs no order and no quorum at all: every member has a Send Group of its own. Choose it for small groups whose gateways meet
    /// seldom; an update costs a commit of every member, and the members are named once, with --with.
    Dimls,
}

/// What members may do who are no admins.
#[derive(Debug, Clone, Copy, clap::ValueEnum, Serialize, Deserialize)]
pub(super) enum PresetArg {
    /// Only admins add, remove, rename and close.
    AdminsOnly,
    /// Everybody adds, renames, and removes who is no admin.
    Everybody,
}

/// One thing that a role may do.
#[derive(Debug, Clone, Copy, clap::ValueEnum, Serialize, Deserialize)]
pub(super) enum RightArg {
    /// Add people.
    Add,
    /// Remove people who are no admins.
    Remove,
    /// Change the policy and the shared name.
    Policy,
    /// Close or delete the group.
    Close,
    /// Give roles and rights, ban, and remove admins.
    Roles,
}

/// What a person is to a group.
#[derive(Debug, Clone, Copy, clap::ValueEnum, Serialize, Deserialize)]
pub(super) enum RoleArg {
    /// May do everything.
    Admin,
    /// May do what `roles` says.
    Member,
    /// Is removed, and nobody can add it.
    Banned,
}

/// How much of the log of a new group is kept. The cluster keeps no more than its operator allows.
#[derive(Debug, clap::Args, Serialize, Deserialize)]
pub(super) struct RetentionArgs {
    /// Not for `dimls`: so many of the newest entries of its log are kept. By default as many as the cluster keeps.
    #[arg(long, value_name = "ENTRIES", value_parser = clap::value_parser!(u64).range(1..))]
    retain_entries: Option<u64>,
    /// Not for `dimls`: entries are kept for so many hours. By default as long as the cluster keeps them.
    #[arg(long, value_name = "HOURS", value_parser = clap::value_parser!(u32).range(1..))]
    retain_hours: Option<u32>,
}

impl RetentionArgs {
    /// The policy of a new group.
    ///
    /// # Errors
    /// Retention is chosen for a group that has no log.
    pub(super) fn policy(&self, kind: KindArg) -> anyhow::Result<Policy> {
        let chosen = self.retain_entries.is_some() || self.retain_hours.is_some();
        ensure!(
            kind != KindArg::Dimls || !chosen,
            "a `dimls` group has no log: leave out --retain-entries and --retain-hours"
        );
        let (retain_entries, retain_hours) =
            (self.retain_entries.unwrap_or_default(), self.retain_hours.unwrap_or_default());
        Ok(Policy { retain_entries, retain_hours, ..Policy::default() })
    }
}

/// Which group.
#[derive(Debug, clap::Args, Serialize, Deserialize)]
pub(super) struct GroupArg {
    /// The group's id, the beginning of it, or its name; may be left out if there is only one.
    #[arg(long = "group", short = 'g', value_name = "ID")]
    pub(super) id: Option<String>,
}

impl Args {
    /// Where the state file is.
    pub(super) fn state(&self) -> anyhow::Result<PathBuf> {
        if let Some(state) = &self.state {
            return Ok(state.clone());
        }
        let absolute = |name| env::var_os(name).map(PathBuf::from).filter(|path| path.is_absolute());
        let data = absolute("XDG_DATA_HOME")
            .or_else(|| absolute("HOME").map(|home| home.join(".local/share")))
            .context(
                "neither XDG_DATA_HOME nor HOME names a folder; say where to keep the state with --state",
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
