//! What is deleted is gone.

use std::{fs, time::Duration};

use tokio::time::sleep;

use super::story::{at_three_sites, heal_and_check, story};

/// What a client's file holds: the keys of its groups' states (with their PPRF), all else of those states in pieces, and its KeyPackages.
async fn pieces(name: &str) -> [Vec<Vec<u8>>; 3] {
    // Within this time a client empties its write-ahead log.
    sleep(Duration::from_secs(1)).await;
    assert_eq!(fs::metadata(format!("{name}-wal")).unwrap().len(), 0);
    fs::copy(name, "copy").unwrap();
    let db = rusqlite::Connection::open("copy").unwrap();
    let key_packages = "SELECT value FROM key_values WHERE namespace = 1";
    let records = |kind| format!("SELECT body FROM demls_records WHERE kind = {kind}");
    [records(2), records(3), key_packages.to_owned()].map(|query| {
        db.prepare(&query).unwrap().query_map([], |row| row.get(0)).unwrap().map(Result::unwrap).collect()
    })
}

fn contains(bytes: &[u8], part: &[u8]) -> bool {
    bytes.windows(part.len()).any(|window| window == part)
}

#[test]
fn what_is_deleted_at_stable_is_really_gone_from_the_file() {
    at_three_sites(async |service| {
        let (members, group) = story(service, &["ann", "bob", "cy"]).await;
        let ([ann, bob, cy], group) = (&members[..], &group) else { unreachable!() };
        service.split(&[0, 0, 1], Some(0)).await;
        ann.update(group).await.unwrap();
        bob.sync(group).await.unwrap();
        cy.update(group).await.unwrap();
        // A pending commit whose outcome stays unknown is a state, too.
        cy.transport.faults().lose_answer = true;
        cy.update(group).await.unwrap_err();
        assert!(cy.group(group).unwrap().retained_states >= 3);
        let [keys, chunks, _] = pieces("cy").await;
        let file = |name| fs::read(name).unwrap();
        assert!(keys.iter().all(|keys| contains(&file("cy"), &keys[..64])));
        heal_and_check(service, group, &members).await;
        let [_, kept, key_packages] = pieces("cy").await;
        let kept: Vec<_> = kept.into_iter().chain(key_packages).collect();
        let file = file("cy");
        // No epoch name, handle, init secret or punctured path of any of those states.
        assert!(
            keys.iter()
                .flat_map(|keys| keys.as_chunks::<32>().0.iter().skip(1))
                .all(|part| !contains(&file, part))
        );
        // Nor anything of them that neither the state which is kept nor a KeyPackage has in common: all describe the same client.
        let gone: Vec<_> =
            chunks.iter().filter(|chunk| !kept.iter().any(|kept| contains(kept, chunk))).collect();
        assert!(gone.len() > 5);
        for chunk in gone {
            assert!(!contains(&file, chunk), "a deleted piece is in the file: {chunk:02x?}");
        }
    });
}
