//! Races between a client's background work and its callers, which need threads that really run side by side.

use std::sync::Arc;

use mls_client::{Client, NewGroup, Options, Randomness};

use crate::service::Service;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nothing_works_any_more_when_a_client_has_stopped() {
    let service = Service::start().await;
    for n in 0..40 {
        let name = format!("ann-{n}");
        let (store, transport) = (service.store(&name, &name), service.transport(&name));
        let options = Options { one_time_key_packages: 1, ..Options::default() };
        let ann = Client::new(store, transport.clone(), options, Randomness::from_os()).unwrap();
        let running = ann.start();
        let group = ann.create_group(NewGroup::default()).await.unwrap();
        ann.send(&group, "on the way").await.unwrap();
        running.stop().await;
        drop(ann);
        // Whoever works has a transport.
        assert_eq!(Arc::strong_count(&transport), 1);
    }
    service.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn whoever_comes_back_while_it_runs_commits_once() {
    let service = Service::start().await;
    let ann = service.client("ann").await;
    let running = ann.start();
    let group = ann.create_group(NewGroup::default()).await.unwrap();
    for _ in 0..25 {
        ann.rejoin(&group).await.unwrap();
    }
    running.stop().await;
    // After the entry that created the group.
    assert_eq!(ann.sync(&group).await.unwrap().seq, 1 + 25);
    service.stop().await;
}
