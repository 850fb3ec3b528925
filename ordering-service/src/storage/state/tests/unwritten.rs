//! The newest rows wait outside of the database. Nobody but the database itself can tell.

use bytes::Bytes;

use super::Machine;
use crate::storage::{
    limits::UNWRITTEN_BYTES,
    state::{batch::Batch, keys::RowKey},
};

fn row(index: u64) -> RowKey<'static> {
    RowKey::Report { index }
}

impl Machine {
    fn change(&self, change: impl FnOnce(&mut Batch<'_>)) {
        let mut batch = Batch::new(&self.state).unwrap();
        change(&mut batch);
        let (changes, groups, _) = batch.finish();
        self.state.commit(changes, self.state.position(), groups).unwrap();
    }

    fn read(&self, key: &RowKey<'_>) -> Option<Bytes> {
        self.state.rows().unwrap().get(&key.encode()).unwrap()
    }

    fn is_in_database(&self, key: &RowKey<'_>) -> bool {
        let rows = self.state.rows().unwrap();
        self.state.database.rocks().get_cf(&rows.state, key.encode()).unwrap().is_some()
    }
}

#[test]
fn rows_that_wait_hide_those_of_the_database_from_reads_and_scans() {
    let machine = Machine::new(1);
    machine.change(|batch| (1..=2).for_each(|index| batch.put(&row(index), "old")));
    assert_eq!(machine.dump().len(), 2);
    machine.change(|batch| {
        batch.delete(&row(1));
        batch.put(&row(2), "new");
    });
    assert!(machine.is_in_database(&row(1)), "the deletion waits");
    assert_eq!((machine.read(&row(1)), machine.read(&row(2))), (None, Some("new".into())));
    assert_eq!(machine.dump(), [(row(2).encode(), b"new".to_vec())]);
}

#[test]
fn only_so_much_waits() {
    let machine = Machine::new(1);
    machine.change(|batch| batch.put(&row(1), vec![0; UNWRITTEN_BYTES / 2]));
    assert!(!machine.is_in_database(&row(1)));
    machine.change(|batch| batch.put(&row(2), vec![0; UNWRITTEN_BYTES / 2]));
    assert!(machine.is_in_database(&row(1)) && machine.is_in_database(&row(2)));
}

#[test]
fn what_waits_is_in_a_flush_and_outlasts_an_orderly_stop() {
    let mut machine = Machine::new(1);
    machine.apply_one(Bytes::new());
    assert!(!machine.is_in_database(&RowKey::Position));
    machine.state.flush().unwrap();
    assert!(machine.is_in_database(&RowKey::Position));
    machine.apply_one(Bytes::new());
    assert_eq!(machine.restart().next, 2);
}

#[test]
fn ranges_of_a_batch_show_what_it_changed_between_them() {
    let machine = Machine::new(1);
    machine.change(|batch| [2, 4, 6].iter().for_each(|index| batch.put(&row(*index), "")));
    machine.change(|batch| {
        let keys = |batch: &Batch<'_>| batch.keys(&row(0), &row(9), usize::MAX).unwrap();
        batch.put(&row(3), "");
        assert_eq!(keys(batch), [2, 3, 4, 6].map(|index| row(index).encode()));
        [3, 4].iter().for_each(|index| batch.delete(&row(*index)));
        [1, 6, 7].iter().for_each(|index| batch.put(&row(*index), ""));
        assert_eq!(keys(batch), [1, 2, 6, 7].map(|index| row(index).encode()));
        assert!(batch.range(&row(0), &row(9)).unwrap().into_keys().eq(keys(batch)));
    });
}
