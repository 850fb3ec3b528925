//! A picture is posted on each side of the cut. In the end both sides have both.

use anyhow::{Context, ensure};
use mls_client::app::{App, GroupKind, NewFile, NewGroup, Picture};
use testbed::{
    files::File,
    limits::STANDSTILL,
    ship::Ship,
    wait::{eventually, until},
};

use crate::progress::Progress;

const PICTURE_BYTES: usize = 50_000;

/// A third group: Hal and Ida aboard, and Joe ashore.
pub(super) struct Album {
    members: [App; 3],
    group: String,
    /// The id of each post, and its file.
    posts: Vec<(String, File)>,
}

fn layout(file: &File) -> Picture {
    Picture { width: 640, height: 480, preview: file.data.slice(..600), preview_type: "image/jpeg".into() }
}

impl Album {
    pub(super) const PEOPLE: usize = 3;

    pub(super) async fn in_port(ship: &Ship) -> anyhow::Result<Self> {
        let (clients, aboard, ashore) = (ship.cluster.clients(), ship.aboard(0), ship.ashore());
        let members = [
            clients.app("hal", aboard.address()).await?,
            clients.app("ida", aboard.address()).await?,
            clients.app("joe", ashore.address()).await?,
        ];
        let new = NewGroup {
            kind: GroupKind::Demls,
            members: vec!["ida".into(), "joe".into()],
            ..NewGroup::default()
        };
        let group = members[0].create(new).await?.id().to_string();
        for member in &members {
            until("a Welcome", STANDSTILL, || member.group(&group).ok()?.state().ok()).await?;
        }
        Ok(Self { members, group, posts: Vec::new() })
    }

    pub(super) async fn at_sea(&mut self, progress: &Progress) -> anyhow::Result<()> {
        let [hal, ida, joe] = &self.members;
        for sender in [hal, joe] {
            let (file, group) = (File::random(PICTURE_BYTES), sender.group(&self.group)?);
            let new = NewFile::new(file.data.clone(), "view.jpg", "image/jpeg").with_picture(layout(&file));
            self.posts.push((group.post_files("", vec![new]).await?, file));
            group.flush().await?;
        }
        self.look_at(ida, &self.posts[0]).await?;
        progress.done("hal posts a picture aboard, which ida sees at once, and joe posts one ashore");
        Ok(())
    }

    /// Returns what is wrong.
    pub(super) async fn check(&self, progress: &Progress) -> Option<String> {
        let looks =
            self.members.iter().flat_map(|member| self.posts.iter().map(|post| self.look_at(member, post)));
        let seen = futures::future::try_join_all(looks).await;
        for member in &self.members {
            member.stop().await;
        }
        seen.inspect(|_| progress.done("both pictures have crossed the line"))
            .err()
            .map(|error| format!("{error:#}"))
    }

    async fn look_at(&self, member: &App, (id, file): &(String, File)) -> anyhow::Result<()> {
        let (group, store) = (member.group(&self.group)?, member.attachment_store());
        let item = until("the post of a picture", STANDSTILL, || group.item(id).ok()?).await?;
        ensure!(item.pictures == [Some(layout(file))], "a picture has lost its preview");
        let attachment = item.attachments.first().context("a post has lost its picture")?;
        let download = async || match store.download(attachment, |_, _| {}).await {
            Err(error) if error.is_temporary => {
                tokio::time::sleep(super::CHECK_PAUSE).await;
                None
            }
            ended => Some(ended),
        };
        ensure!(eventually("a picture", STANDSTILL, download).await?? == file.data, "a picture has changed");
        Ok(())
    }
}
