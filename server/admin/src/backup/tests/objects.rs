//! What is stored, and how each kind of bad object is refused.

use std::os::unix::fs::PermissionsExt;
use std::time::{Duration, SystemTime};

use age::secrecy::ExposeSecret;
use ringbolt_engine::Revision;

use super::super::archive::limits::PART_BYTES;
use super::super::archive::{Decryption, Encryption, Retention};
use super::super::verify::verify_all;
use super::*;

/// Turns encryption on with a new key, and returns the private key.
#[expect(deprecated, reason = "the kind of key that most users have")]
fn encrypt(place: &mut Place) -> String {
    let (key, file) = (age::x25519::Identity::generate(), place.root.join("key"));
    let other = age::x25519::Identity::generate().to_public().to_string();
    let recipients = vec![other, key.to_public().to_string()];
    fs::write(&file, key.to_string().expose_secret()).unwrap();
    place.recipients = Encryption { recipients, ..Encryption::default() }.recipients().unwrap();
    place.identities = Decryption { identity_files: vec![file] }.identities().unwrap();
    key.to_string().expose_secret().to_owned()
}

/// A runner may prune while `verify --all` reads. Damage to what stays is still a problem.
#[test]
fn an_object_that_is_pruned_during_a_verification_is_no_problem() {
    let (place, history) = (Place::new("pruned"), ClusterLog::usual());
    let [pruned, damaged, _] = [2, 12, 22].map(|index| place.full(&history, index));
    fs::write(&damaged, "other bytes").unwrap();
    let source = place.source();
    fs::remove_file(pruned).unwrap();
    let chains = source.catalog.chains().next().unwrap();
    let mut search = Search::new(&source, &place.identities, chains);
    verify_all(&mut search, chains, &mut comfy_table::Table::new()).unwrap();
    assert_eq!(search.problems.len(), 1, "{:?}", search.problems);
    assert_says(&search.problems[0], &[file_name(&damaged)]);
}

/// Three runners have stored the same log in segments of different lengths, which meet at every
/// sixth entry. Verifying takes one replay for each runner, and finds damage in any of their logs.
#[test]
fn the_logs_of_several_runners_are_verified_in_one_replay_each() {
    let (place, history) = (Place::new("runners"), ClusterLog::usual());
    place.full(&history, 0);
    let bounds = |step| (0..=36).step_by(step).collect::<Vec<_>>();
    let logs = [2, 3, 6].map(|step| place.log(&history, &bounds(step)));
    let verify = || {
        let (source, mut report) = (place.source(), comfy_table::Table::new());
        let chains = source.catalog.chains().next().unwrap();
        let mut search = Search::new(&source, &place.identities, chains);
        verify_all(&mut search, chains, &mut report).unwrap();
        (report.row_count(), search.problems.concat())
    };
    assert_eq!(verify(), (3, String::new()));
    let damaged = logs.map(|log| log[log.len() / 2].clone());
    for file in &damaged {
        let intact = fs::read(file).unwrap();
        fs::write(file, "other bytes").unwrap();
        assert_says(&verify().1, &[file_name(file)]);
        fs::write(file, intact).unwrap();
    }
}

/// An object is truncated, or has a bit flipped, at offsets all over it. The restore must fail with
/// the object's name, or still give the right state.
#[test]
fn no_damage_goes_unnoticed() {
    for is_encrypted in [false, true] {
        let (mut place, history) = (Place::new("damage"), ClusterLog::usual());
        if is_encrypted {
            encrypt(&mut place);
        }
        let files = [place.full(&history, 2), place.log(&history, &[2, 6]).remove(0)];
        assert_eq!(place.restore(&history, Goal::Newest), 6);
        for file in files {
            let intact = fs::read(&file).unwrap();
            for at in (0..intact.len()).step_by(if is_encrypted { 29 } else { 3 }) {
                fs::write(&file, &intact[..at]).unwrap();
                assert_says(&place.refusal(Goal::Newest), &[file_name(&file), "is damaged"]);
                let mut flipped = intact.clone();
                flipped[at] ^= 1 << (at % 8);
                fs::write(&file, flipped).unwrap();
                // The restore may succeed, because some bits of a zstd frame have no meaning.
                match place.reach(Goal::Newest) {
                    Ok((state, _)) => assert_eq!(history.index_of(&state), 6),
                    Err(refusal) => assert_says(&refusal, &[file_name(&file)]),
                }
            }
            fs::write(&file, [&intact[..], b"x"].concat()).unwrap();
            assert_says(&place.refusal(Goal::Newest), &[file_name(&file), "is damaged"]);
            fs::write(&file, intact).unwrap();
        }
    }
}

/// The altered backup objects are compressed anew and so pass zstd's checksum. Only the backup's
/// own SHA-256 and the checks of the records can refuse them.
#[test]
fn a_changed_stream_is_refused() {
    let (place, history) = (Place::new("stream"), ClusterLog::usual());
    place.full(&history, 2);
    let log = place.log(&history, &[2, 6, 9]);
    let stream = zstd::decode_all(&fs::read(&log[0]).unwrap()[..]).unwrap();
    assert_eq!(&stream[..25], b"ringbolt backup\n\x02\0\0\0\x02\x40\0\0\0");
    let changed =
        |at: usize, bytes: &[u8]| [&stream[..at], bytes, &stream[at + bytes.len()..]].concat();
    for (bytes, cause) in [
        (changed(0, b"R"), "is not a Ringbolt backup"),
        (changed(16, b"\x03"), "has backup format 4"),
        (changed(89, b"\x09"), "record kind 9 is unknown"),
        (changed(90, b"\xff\xff\xff\xff"), "4294967295 bytes"),
        (changed(94, b"\x04"), "entry 3 is missing"),
        (changed(120, b"\x55"), "SHA-256 does not match"),
        ([&stream[..], &stream].concat(), "data follows"),
        (zstd::decode_all(&fs::read(&log[1]).unwrap()[..]).unwrap(), "what its name says"),
    ] {
        fs::write(&log[0], zstd::encode_all(&bytes[..], 1).unwrap()).unwrap();
        assert_says(&place.refusal(Goal::Newest), &[file_name(&log[0]), cause, "--to-revision 3"]);
    }
}

/// Intact objects with entries that would trip an assertion of the state, or change its hash.
#[test]
fn entries_that_no_member_applied_are_refused() {
    let fence = Command::Fence { revision: Revision(9), compacted: Revision(10) };
    let other = Command::Put(PutRequest { key: "other".into(), ..PutRequest::default() });
    for (term, data, cause) in [
        (1, other.encode(), "of term 1, after entry 3 of term 2"),
        (2, fence.encode(), "invalid fence"),
        (2, Command::Put(PutRequest::default()).encode(), "invalid request"),
        (2, b"\x09\x01\0\0".to_vec().into(), "command format 9"),
        (2, other.encode(), "but the replay gives"),
    ] {
        let (place, mut history) = (Place::new("entries"), ClusterLog::usual());
        place.full(&history, 2);
        history.entries[4] = Entry { index: 4, term, data };
        let log = place.log(&history, &[2, 6]);
        assert_says(&place.refusal(Goal::Newest), &[file_name(&log[0]), cause]);
    }
}

#[test]
fn only_a_recipient_can_read_and_no_message_has_a_key() {
    let (mut place, history) = (Place::new("keys"), ClusterLog::usual());
    let private = encrypt(&mut place);
    let full = place.full(&history, 12);
    assert_eq!(place.restore(&history, Goal::Newest), 12);
    encrypt(&mut place);
    assert_says(&place.refusal(Goal::Newest), &[file_name(&full), "not encrypted to any key"]);
    fs::write(&full, [&b"age-encryption.org/v1\n-> X25519 "[..], &[b'A'; 1 << 20]].concat())
        .unwrap();
    assert_says(&place.refusal(Goal::Newest), &["no valid age header"]);
    place.identities = Identities::default();
    assert_says(&place.refusal(Goal::Newest), &["give the private key with --identity"]);
    let flags = Encryption { recipients: vec![private.clone()], ..Encryption::default() };
    let refusal = flags.recipients().map(drop).unwrap_err();
    assert!(refusal.contains("is a private key") && !refusal.contains(&private));
}

#[test]
fn a_backup_of_several_parts_is_private_and_restores() {
    let (place, mut history) = (Place::new("parts"), ClusterLog::usual());
    let mut value = vec![0; PART_BYTES + PART_BYTES / 8];
    aws_lc_rs::rand::fill(&mut value).unwrap();
    let put = PutRequest { key: "large".into(), value: value.into(), ..PutRequest::default() };
    history.entries[1].data = Command::Put(put).encode();
    history.positions[2] = position(&history.state_at(2), MONDAY_NS);
    let full = place.full(&history, 2);
    assert_eq!(place.restore(&history, Goal::Newest), 2);
    let mode = |path: &PathBuf| fs::metadata(path).unwrap().permissions().mode() & 0o777;
    assert_eq!([&full, &place.root, &place.root.join("full")].map(mode), [0o600, 0o700, 0o700]);
}

#[test]
fn pruning_removes_an_abandoned_upload_but_not_a_running_one() {
    let (place, history) = (Place::new("uploads"), ClusterLog::usual());
    let begin =
        place.archive.begin_full(&history.positions[2], Lineage::default(), &place.recipients);
    let running = place.runtime.block_on(begin).unwrap();
    let uploads = || fs::read_dir(place.root.join("uploads")).unwrap().map(|at| at.unwrap().path());
    fs::write(place.root.join("uploads/20270111T000000.000000000Z_00000000000000aa"), "").unwrap();
    fs::write(place.root.join("uploads/notes"), "").unwrap();
    for path in uploads() {
        let earlier = SystemTime::now() - Duration::from_secs(3600);
        fs::File::open(path).unwrap().set_modified(earlier).unwrap();
    }
    let pruned = place.prune(&Retention::default()).counts();
    assert_eq!((pruned.leftovers, uploads().count()), (1, 2));
    drop(running);
    assert_eq!(uploads().collect::<Vec<_>>(), [place.root.join("uploads/notes")]);
    assert_eq!(place.source().catalog.clusters(), [0; 0]);
}
