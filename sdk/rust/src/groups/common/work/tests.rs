//! Operations on groups that older versions have stored.

use std::{fs, sync::Arc};

use super::Work;
use crate::{
    groups::common::identity::Identity,
    intents::{Action, Origin},
    store::{Store, epoch_secrets, intents, tests::on_disk},
};

#[test]
fn files_of_versions_4_to_7_can_send_and_erase_used_secrets() {
    for sample in [
        &include_bytes!("../../../store/samples/version-4.state")[..],
        include_bytes!("../../../store/samples/version-5.state"),
        include_bytes!("../../../store/samples/version-6.state"),
        include_bytes!("../../../store/samples/version-7.state"),
    ] {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("state");
        fs::write(&path, sample).unwrap();
        let mut store = Store::open(&path).unwrap();
        let (me, crypto) = (Identity::load(&store).unwrap().unwrap(), Arc::default());
        let group = store.group_ids().unwrap().remove(0);
        let mut used = Vec::new();
        // Each from the file, as the next command would.
        for _ in 0..3 {
            let values = store.load_group(&group).unwrap().unwrap().values;
            let (_, secrets) = values.iter().find(|(key, _)| key.starts_with(epoch_secrets::KEY)).unwrap();
            let secrets: serde_json::Value = serde_json::from_slice(secrets).unwrap();
            let ratchets = &secrets[epoch_secrets::FIELD]["secret_tree"]["application_sender_ratchets"];
            used.extend(ratchets[0].pointer("/EncryptionRatchet/secret/value/vec").map(ToString::to_string));
            let encrypt = |db: &rusqlite::Transaction<'_>| {
                let mut work = Work::load(db, &crypto, &group, None)?.unwrap();
                work.outbox.clear();
                work.enqueue(b"hello".to_vec(), None)?;
                work.encrypt_first_item(None, &me)?;
                work.save(db)
            };
            store.transaction(encrypt).unwrap();
        }
        assert!(used.len() >= 2 && used[0] != used[1], "the ratchet goes on from file to file");
        assert!(!used.iter().any(|secret| on_disk(folder.path(), secret.as_bytes())));
    }
}

#[test]
fn an_open_group_has_its_stored_intents_without_decoding_them_again() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("state");
    fs::write(&path, include_bytes!("../../../store/samples/version-7.state")).unwrap();
    let mut store = Store::open(&path).unwrap();
    let (group, crypto) = (store.group_ids().unwrap().remove(0), Arc::default());
    let push = |db: &rusqlite::Transaction<'_>| {
        let mut work = Work::load(db, &crypto, &group, None)?.unwrap();
        work.push_intents(Origin::User, false, vec![Action::Update]);
        work.suspend(db)
    };
    let (_, open) = store.transaction(push).unwrap();
    let stored = intents::read(store.db(), Some(&group)).unwrap();
    assert!(!stored.is_empty());

    store.db().execute("UPDATE intents SET intent = x'00'", []).unwrap();
    assert!(Work::load(store.db(), &crypto, &group, None).is_err());
    assert_eq!(Work::load(store.db(), &crypto, &group, open).unwrap().unwrap().intents.rows(), stored);
}
