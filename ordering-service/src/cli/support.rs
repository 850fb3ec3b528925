//! `ordering-service admin support`: a folder for whoever is asked for help.

use std::{fs, path::Path};

use anyhow::Context;
use concordat_proto::ordering::v1::{
    ExamineRequest, ExamineResponse, GetStatusResponse, admin_client::AdminClient,
};
use futures::future::BoxFuture;
use service_kit::{channel::Channel, net::SharedNetwork};
use tonic::Status;

use super::{
    health::Health,
    members::{ask, members, statuses},
    output,
};

pub(super) async fn run(
    network: &SharedNetwork,
    through: GetStatusResponse,
    to: &Path,
) -> anyhow::Result<()> {
    let all = members(&through);
    let cluster_id = through.cluster_id.clone();
    let statuses = statuses(network, through).await;
    let examine = |mut client: AdminClient<Channel>| -> BoxFuture<'static, Result<ExamineResponse, Status>> {
        Box::pin(async move { Ok(client.examine(ExamineRequest {}).await?.into_inner()) })
    };
    let examined = ask(network, all, examine).await;
    fs::create_dir(to).with_context(|| {
        format!("cannot create {}: choose a directory that does not exist yet", to.display())
    })?;
    let write = |name: &str, text: &str| {
        let path = to.join(name);
        fs::write(&path, text).with_context(|| format!("writing {}", path.display()))
    };
    write("health.json", &serde_json::to_string_pretty(&Health::of(cluster_id, &statuses))?)?;
    for (node, (_, status)) in &statuses {
        match status {
            Ok(status) => write(
                &format!("{node}-status.json"),
                &serde_json::to_string_pretty(&output::status(status))?,
            )?,
            Err(why) => write(&format!("{node}-error.txt"), why)?,
        }
    }
    for (node, (_, examined)) in &examined {
        let Ok(found) = examined else { continue };
        write(&format!("{node}-settings.toml"), &found.settings)?;
        write(&format!("{node}-metrics.txt"), &found.metrics)?;
        write(&format!("{node}-machine.txt"), &found.machine)?;
    }
    println!(
        "{} contains diagnostics from {} nodes. It includes addresses and paths, but no keys and no group \
         or client data. Review it, add the nodes' logs, and pack it: tar czf {0}.tar.gz {0}",
        to.display(),
        statuses.len()
    );
    Ok(())
}
