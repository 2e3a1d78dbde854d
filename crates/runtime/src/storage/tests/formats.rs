//! Tests the rows of the current format, and the conversions from and to the previous one.

use hearsay_locks::types::{Ballot, LastVote, SavedVote, Term, VotedTerms};
use hearsay_proto::member::MemberId;
use hearsay_proto::saved_rows::{VoterList, VoterNote, VoterNotes};
use hearsay_proto::wire::SavedVoter;

use super::crashes::{TestRng, kill};
use super::{entry, member, own, store_on};
use crate::storage::disk::Disk;
use crate::storage::log::PREVIOUS_FORMAT;
use crate::storage::*;

/// A vote of the process `id`. With `is_largest`, it has accepted a proposal, and its terms have the maximum
/// size.
pub(super) fn vote(id: u64, number: u64, is_largest: bool) -> Write {
    let (id, voters) = (MemberId(id), (1..=5).map(MemberId).collect());
    let mut current = Term { group: 6, number, coordinator: id, voters, base: 99, merged_into: None };
    current.merged_into = is_largest.then(|| Box::new(current.clone()));
    let accepted = is_largest.then(|| (Ballot(3, id), Term { number: number + 1, ..current.clone() }));
    let vote = LastVote { id, group: 6, number, accepted: is_largest };
    Write::Vote {
        directory: 1,
        saved: Box::new(SavedVote::new(vote, Some(VotedTerms { current, accepted }))),
    }
}

fn named(id: u64) -> SavedVoter {
    SavedVoter { id: MemberId(id), name: format!("m{id}").into() }
}

fn voters(base: u64, ids: &[u64]) -> Write {
    Write::Voters(VoterList { group: 6, base, list: ids.iter().copied().map(named).collect() })
}

fn former_ids(ids: &[u64]) -> Write {
    Write::FormerIds(ids.iter().copied().map(MemberId).collect())
}

/// Rows of each kind that both formats have, sorted by key. A conversion needs two batches for the entries.
fn all_kinds() -> Vec<Write> {
    let mut rows = vec![own(1), Write::Clusters(vec![3, 4]), vote(1, 7, true), vote(2, 7, false)];
    rows.extend([voters(99, &[1, 2]), former_ids(&[2, 1]), member("b", "10.0.0.1:7")]);
    rows.extend((0..4).map(|key_hash| entry(key_hash, &[1; 90_000], None)));
    rows
}

fn disk_with(format: u32, batches: &[&[Write]]) -> Disk {
    let disk = Disk::default();
    let mut log = Log::create(disk.create(FILE).unwrap(), "test", format).unwrap();
    for batch in batches {
        let batch = if format == FORMAT { batch.to_vec() } else { format1::export(batch.to_vec()) };
        log.append(&rows::body(&batch)).unwrap();
    }
    log.commit().unwrap();
    disk.sync().unwrap();
    disk
}

fn sorted_rows(store: &mut DiskStore) -> Vec<Write> {
    let mut rows = super::rows(store);
    rows.sort_by_key(Write::key);
    rows
}

fn unconverted(disk: &Disk, label: &str) -> DiskStore {
    DiskStore::open_in_any_format("disk".into(), label, Box::new(disk.clone())).unwrap()
}

fn format_of(disk: &Disk) -> u32 {
    unconverted(disk, "test").log().unwrap().format
}

/// Converts a store as the command line does, or as a starting member does before its first write.
fn convert(disk: &Disk, format: u32) -> Result<(), Error> {
    if format == PREVIOUS_FORMAT {
        return DiskStore::downgrade("disk".into(), Box::new(disk.clone()));
    }
    let mut store = DiskStore::open("disk".into(), "test", Box::new(disk.clone()))?;
    let written = store.write(&[own(1)]).map_err(|failure| failure.at(&store.path));
    kill(store);
    written
}

const CONVERSIONS: [(u32, u32); 2] = [(PREVIOUS_FORMAT, FORMAT), (FORMAT, PREVIOUS_FORMAT)];

#[test]
fn files_of_format_1_migrate_whole_and_convert_back() {
    let fixtures = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../__test__/state/fixtures/format-1");
    for name in ["a", "b", "c"] {
        let disk = Disk::default();
        disk.append(FILE, &std::fs::read(fixtures.join(name).join(FILE)).unwrap());
        let migrated =
            || sorted_rows(&mut DiskStore::open("disk".into(), "fixture", Box::new(disk.clone())).unwrap());
        let stored = || {
            let mut rows = sorted_rows(&mut unconverted(&disk, "fixture"));
            for row in &mut rows {
                if let Write::Member(peer) = row
                    && peer.name.starts_with(char::is_control)
                {
                    peer.address.set_port(0);
                }
            }
            rows
        };
        let (before, rows) = (stored(), migrated());
        let count = |is_wanted: fn(&Write) -> bool| rows.iter().filter(|row| is_wanted(row)).count();
        assert_eq!(count(|row| matches!(row, Write::Member(_))), 2, "{name}");
        assert_eq!(count(|row| matches!(row, Write::Clusters(_))), 1, "{name}");
        assert_eq!(
            count(|row| matches!(row, Write::Vote { saved, .. } if saved.terms.is_some())),
            2,
            "{name}"
        );
        assert_eq!(count(|row| matches!(row, Write::FormerIds(ids) if ids.len() == 2)), 1, "{name}");
        assert_eq!(
            count(|row| matches!(row, Write::Voters(of) if of.list.iter().any(|voter| &*voter.name == "c"))),
            1,
            "{name}"
        );

        convert(&disk, PREVIOUS_FORMAT).unwrap();
        let after = stored();
        assert!(after.iter().all(|row| before.contains(row)), "commit 391822dd wrote each of these rows");
        let is_part_of_terms = |row: &Write| matches!(row, Write::Member(peer) if peer.name.len() == 35);
        assert!(before.iter().all(|row| after.contains(row) || is_part_of_terms(row)), "{name}");
        assert_eq!(migrated(), rows, "{name}");
    }
}

#[test]
fn an_error_kill_or_power_failure_at_any_step_of_a_conversion_loses_nothing() {
    let (rows, mut random) = (all_kinds(), TestRng(1));
    for (from, to) in CONVERSIONS {
        for (is_permanent, loses_power) in [(false, false), (false, true), (true, false), (true, true)] {
            let mut results = Vec::new();
            for step in 0..18 {
                let disk = disk_with(from, &[&rows]);
                disk.fail_after(step, is_permanent);
                let is_done = convert(&disk, to).is_ok();
                disk.kill();
                if loses_power {
                    disk.lose_power(|end| random.below(end));
                }
                assert!(!is_done || format_of(&disk) == to, "to {to}, step {step}");
                assert!(sorted_rows(&mut store_on(&disk)) == rows, "to {to}, step {step}");
                assert_eq!(disk.len(COMPACTION_FILE), None);
                results.push(is_done);
            }
            assert!(matches!(results[..], [false, .., true]), "the steps cover a conversion: {results:?}");
        }
    }
}

#[test]
fn a_conversion_on_a_full_disk_keeps_the_file_and_names_the_space_that_it_needs() {
    let rows = all_kinds();
    for (from, to) in CONVERSIONS {
        for free in [0, 5_000, 100_000, 300_000, 372_600] {
            let disk = disk_with(from, &[&rows]);
            let used = disk.len(FILE).unwrap();
            disk.resize(used + free);
            let text = convert(&disk, to).unwrap_err().to_string();
            assert!(text.contains("needs about 1 MB") && !text.contains("damaged"), "{text}");
            assert_eq!(
                (disk.len(COMPACTION_FILE), disk.len(FILE), format_of(&disk)),
                (None, Some(used), from)
            );
            disk.resize(used + 400_000);
            convert(&disk, to).unwrap();
            assert!(sorted_rows(&mut store_on(&disk)) == rows, "to {to}, {free} bytes free");
        }
    }
}

#[test]
fn the_importer_ignores_the_remains_of_a_longer_vote_and_of_an_older_voter_list() {
    let newest = [vote(1, 8, false), voters(100, &[3])];
    let disk = disk_with(PREVIOUS_FORMAT, &[&[vote(1, 7, true), voters(99, &[1, 2])], &newest]);
    assert_eq!(sorted_rows(&mut store_on(&disk)), newest);
}

#[test]
fn later_rows_replace_or_remove_earlier_ones() {
    let first = [vote(1, 7, true), vote(2, 7, true), voters(1, &[1]), Write::Survivor(named(3))];
    let removals = [Write::NoVote { directory: 1, id: MemberId(2) }, Write::NoSurvivor(MemberId(3))];
    let last = [vote(1, 8, false), voters(2, &[2]), Write::Survivor(named(4))];
    assert_eq!(sorted_rows(&mut store_on(&disk_with(FORMAT, &[&first, &removals, &last]))), last);
}

#[test]
fn an_unknown_row_is_skipped_only_if_its_tag_marks_it_as_optional() {
    for tag in [14, 127, 128, 255] {
        let disk = Disk::default();
        store_on(&disk)
            .add(&[vec![tag, 1, 0, 1, 0, 0, 0, b'k', b'v'], rows::body(&[own(1)])].concat())
            .unwrap();
        let opened = DiskStore::open("disk".into(), "test", Box::new(disk));
        if tag >= 128 {
            assert_eq!(sorted_rows(&mut opened.unwrap()), [own(1)]);
        } else {
            let text = opened.err().unwrap().to_string();
            assert!(text.contains(&format!("another version (row kind {tag} is unknown)")), "{text}");
        }
    }
}

#[test]
fn a_merge_keeps_all_votes_and_ids_and_the_newest_voters_with_their_survivors() {
    let store = |n: u64| {
        let survivor = Write::Survivor(named(10 + n));
        let rows = [
            own(1),
            Write::Clusters(vec![n]),
            vote(n, 7, false),
            voters(n, &[n]),
            former_ids(&[n]),
            survivor,
        ];
        store_on(&disk_with(FORMAT, &[&rows]))
    };
    for (mine, theirs) in [(1, 2), (2, 1)] {
        let mut merged = store(mine);
        let expected = [
            Write::Clusters(vec![1, 2]),
            vote(1, 7, false),
            vote(2, 7, false),
            voters(2, &[2]),
            former_ids(&[mine, theirs]),
            Write::Survivor(named(12)),
        ];
        // A crash can repeat a merge.
        for _ in 0..2 {
            merged.take_over(&mut store(theirs), std::time::Duration::from_secs(86_400)).unwrap();
            assert_eq!(sorted_rows(&mut merged)[2..], expected);
        }
    }
}

#[test]
fn a_merge_keeps_the_exits_that_either_store_has_noted() {
    let notes = |voters: &[(u64, bool)]| {
        let note = |&(id, has_exited): &(u64, bool)| VoterNote {
            id: MemberId(id),
            has_exited,
            has_left: false,
            machine: None,
            record: None,
        };
        Write::VoterNotes(Box::new(VoterNotes { terms: None, voters: voters.iter().map(note).collect() }))
    };
    let store = |voters| store_on(&disk_with(FORMAT, &[&[own(1), notes(voters)]]));
    let mut merged = store(&[(1, true), (2, false)]);
    let mut other = store(&[(1, false), (2, true), (3, false)]);
    merged.take_over(&mut other, std::time::Duration::from_secs(86_400)).unwrap();
    assert!(sorted_rows(&mut merged).contains(&notes(&[(1, true), (2, true), (3, false)])));
}
