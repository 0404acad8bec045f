//! A pruning deletes a backup only after it has read the one that replaces it.

use std::path::Path;
use std::time::Duration;

use super::super::archive::Encryption;
use super::*;

fn keep_one(place: &Place) -> (usize, Result<(), String>) {
    let keep_log = Some(Duration::ZERO);
    let expired = place.prune(&Retention { keep: Some(1), keep_log, ..Retention::default() });
    (expired.objects.len(), expired.require_proofs())
}

#[track_caller]
fn assert_all_stays(place: &Place, cause: &str) {
    let (deleted, result) = keep_one(place);
    assert_eq!(deleted, 0);
    assert_says(&result.unwrap_err(), &[cause]);
}

fn flip_a_bit(path: &Path) {
    let mut bytes = fs::read(path).unwrap();
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    fs::write(path, bytes).unwrap();
}

#[test]
fn a_damaged_backup_replaces_nothing() {
    let (place, history) = (Place::new("proof"), ClusterLog::usual());
    let [_, newest] = [2, 12].map(|index| place.full(&history, index));
    place.log(&history, &[2, 12, 20]);
    flip_a_bit(&newest);
    assert_all_stays(&place, file_name(&newest));
    place.full(&history, 21);
    assert_eq!(keep_one(&place), (4, Ok(())));
}

/// The backups of the new store are pruned all the same, so that the location does not fill up.
#[test]
fn the_backup_of_an_emptied_store_does_not_replace_those_before_the_reset() {
    let (place, old) = (Place::new("proof-reset"), ClusterLog::usual());
    let new = ClusterLog::new("new", 9, MONDAY_NS + DAY_NS, SECOND_NS);
    let [intact, last] = [12, 22].map(|index| place.full(&old, index));
    let [_, expired, _] = [1, 2, 3].map(|index| place.full(&new, index));
    flip_a_bit(&last);
    assert_says(&keep_one(&place).1.unwrap_err(), &[file_name(&last)]);
    assert_eq!((intact.exists(), expired.exists()), (true, false));
}

#[test]
fn an_encrypted_backup_is_checked_against_its_digest() {
    let (mut place, history) = (Place::new("proof-digest"), ClusterLog::usual());
    #[expect(deprecated, reason = "age-keygen makes X25519 keys unless it is told otherwise")]
    let recipients = vec![age::x25519::Identity::generate().to_public().to_string()];
    place.recipients = Encryption { recipients, ..Encryption::default() }.recipients().unwrap();
    let [_, newest] = [2, 12].map(|index| place.full(&history, index));
    flip_a_bit(&newest);
    assert_all_stays(&place, "is damaged");
    flip_a_bit(&newest);
    let digests = place.root.join("digests");
    fs::remove_file(digests.join(file_name(&newest))).unwrap();
    assert_all_stays(&place, "--identity");
    place.full(&history, 20);
    assert_eq!(keep_one(&place), (2, Ok(())));
    assert_eq!(fs::read_dir(digests).unwrap().count(), 1);
}
