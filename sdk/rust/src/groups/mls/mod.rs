//! Groups of the kind `mls`, which have one state at a time.

mod commit;
mod create;
mod follow;
mod group_info;
mod join;
mod message_provider;
mod send;
mod work;

pub(crate) use self::{
    commit::build as build_commit,
    create::create,
    follow::{apply, went_back},
    join::{join_external, join_welcome},
    send::{encrypt, sent},
    work::{GroupWork, OpenState},
};
