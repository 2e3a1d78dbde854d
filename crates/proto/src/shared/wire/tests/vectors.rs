//! Test vectors for each message kind and shape. Other releases must decode these bytes, so they must never
//! change.

use std::collections::BTreeSet;

use hearsay_locks::types::{Ballot, LastVote, SyncEntry, Term};
use hearsay_locks::{Body, Holders, LockMessage};

use super::*;
use crate::shared::history::{Birth, Births};

fn term_of(id: MemberId) -> Term {
    Term { group: 9, number: 8, coordinator: id, voters: vec![id], base: 7, merged_into: None }
}

fn lock_bodies() -> Vec<Body> {
    let (at, request, key, token) = (1_000, 7, 0x0102_0304_0506_0708_090a_0b0c_0d0e_0f10, 9);
    let successor = Term {
        group: 3,
        number: 4,
        coordinator: MemberId(2),
        voters: vec![MemberId(2)],
        base: 5,
        merged_into: None,
    };
    let voters = vec![MemberId(1), MemberId(2)];
    let term =
        Term { group: 9, number: 8, coordinator: MemberId(1), voters, base: 1 << 40, merged_into: None };
    let last = Term { merged_into: Some(Box::new(successor)), ..term.clone() };
    let holders = Holders::These(vec![MemberId(6), MemberId(5)]);
    let ballot = Ballot(3, MemberId(4));
    let next = vec![MemberId(3)];
    vec![
        Body::Ask { urgent: true, bootstrap_at: Some(at) },
        Body::Ask { urgent: false, bootstrap_at: None },
        Body::Nothing { agrees: Some(at) },
        Body::Term(term.clone()),
        Body::Term(last.clone()),
        Body::Known,
        Body::Leaves,
        Body::Handover(term.clone(), holders.clone()),
        Body::Renew { sent: 1, heard: 2, next, busy: true, list: 3, holders: Some(Holders::TooMany) },
        Body::Renew { sent: 1, heard: 2, next: vec![], busy: false, list: 3, holders: None },
        Body::Renewed { sent: 1, at: 2, steady: true, list: 3 },
        Body::Prepare { ballot: Ballot(0, MemberId::NONE), gone: vec![MemberId(8)] },
        Body::Promise { ballot, accepted: Some((ballot, last)), holders: Some((2, holders)), forgot: true },
        Body::Promise { ballot, accepted: None, holders: None, forgot: false },
        Body::Accept { ballot, term: term.clone() },
        Body::Accepted { ballot },
        Body::Refuse { ballot, wait: 5 },
        Body::Beat { at, sum: u64::MAX },
        Body::Lock { at, request, key },
        Body::Done { at, request },
        Body::Got { at, request },
        Body::Answer { at, holds: true, sync: false },
        Body::Answer { at, holds: false, sync: true },
        Body::Grant { at, request, token, confirm: true },
        Body::Queued { request, holder: Some(MemberId(5)) },
        Body::Queued { request, holder: None },
        Body::Ended { request },
        Body::Full { request },
        Body::Call { request },
        Body::Absorb { above: token },
        Body::Absorbed(term),
        Body::Sync {
            at,
            next: 8,
            live: vec![SyncEntry { request, key, token }, SyncEntry { request: 6, key: 1, token: 0 }],
        },
        Body::Former(LastVote { id: MemberId(5), group: 9, number: 8, accepted: true }),
        Body::Withdraw { asked: at },
        Body::Extend { asked: at, by: 1_200 },
        Body::NeedsGroup { permitted: true },
        Body::Caller { id: MemberId(5) },
        Body::CaughtUp,
        Body::Silent { voter: MemberId(5), duration: 1_200 },
    ]
}

fn messages() -> Vec<Message> {
    let (seq, settled, id) = (0x0102_0304, Second(1_790_000_000), MemberId(0xabcd));
    let flags = AckFlags { to_beat: true, watched: false, members: Compared::Far, entries: Compared::Equal };
    let rumor = RumorId { bucket: 0x1234, tag: 0x5678_9abc };
    let (topic, payload): (Arc<str>, Arc<[u8]>) = (Arc::from("topic"), Arc::from(*b"payload"));
    let statements = vec![
        statement(Liveness::Alive, 1, &[]),
        statement(Liveness::Suspect, 200, &[1, 2]),
        statement(Liveness::Dead, 3, &[1]),
        statement(Liveness::Left, 4, &[]),
    ];
    let four = (id, "10.0.0.1:7946".parse().unwrap());
    let six = (MemberId(6), "[fe80::1]:80".parse().unwrap());
    let tombstone = Entry { value: [].into(), tombstone: true, ttl_ms: Some(86_400_000), ..entry() };
    let entries = vec![Record::Entry(Arc::new(entry())), Record::Entry(Arc::new(tombstone.clone()))];
    let page = Page {
        tree: Tree::Members,
        from: 1,
        next: 2,
        last: true,
        records: PageRecords::default(),
        statements: vec![],
    };
    let tags = vec![ListTag { bucket: 5, tag: 6, version: 7 }, ListTag { bucket: 300, tag: 8, version: 9 }];
    let one = ListRange { first: 5, last: 5, tags: tags[..1].to_vec() };
    let groups = vec![
        RelayGroup { records: 3, span: Some(Span { first: 10, last: 9 }) },
        RelayGroup { records: 127, span: None },
    ];
    let cluster = Cluster { named: true, known: true, name: 77, ids: vec![1, 2], ..Cluster::default() };
    let children = std::array::from_fn(|n| n as u32 * 0x0101);
    let mut messages = vec![
        beat(Some(Roots { members: 1, entries: 2, live_count: 3 })),
        beat(None),
        Message::Ack { seq, flags, origin: None },
        Message::Ack { seq, flags: AckFlags::default(), origin: Some(id) },
        Message::Ping { seq, origin: None },
        Message::Ping { seq, origin: Some(id) },
        Message::PingVia { seq, target: id },
        Message::Receipt { seq },
        Message::Claims(statements.clone()),
        Message::member(2, member()),
        Message::entry(HOP_COLD, Arc::new(entry())),
        Message::entry(0, Arc::new(tombstone)),
        Message::IHave { repair: true, large: false, ids: vec![rumor, rumor] },
        Message::Want { repair: false, large: true, ids: vec![rumor] },
        Message::Hello { cookie: 5, spread: true, member: member_of("n", &[]) },
        Message::Hello { cookie: 0, spread: false, member: member_of(&"n".repeat(128), &[]) },
        Message::Challenge { cookie: 5 },
        Message::Welcome { member: member(), peers: vec![four, six] },
        Message::Pull { tree: Tree::Entries, cursor: 5 },
        Message::Page(Page {
            records: PageRecords::from_iter([Record::Member(member())]),
            statements,
            ..page.clone()
        }),
        Message::Page(Page {
            tree: Tree::Entries,
            records: PageRecords::from_iter(entries),
            last: false,
            ..page
        }),
        Message::Walk {
            seq,
            tree: Tree::Members,
            settled,
            salt: 4,
            items: vec![WalkItem { level: 1, index: 15, children }],
        },
        Message::Diff {
            seq,
            tree: Tree::Entries,
            settled,
            items: vec![DiffItem { level: 3, index: 9, bitmap: 0b101, children: vec![children] }],
        },
        Message::List {
            seq,
            tree: Tree::Entries,
            settled,
            ranges: vec![one, ListRange { first: 0, last: 400, tags }],
        },
        Message::Busy { tree: Some(Tree::Entries), id: None },
        Message::Busy { tree: None, id: Some(rumor) },
        Message::Poll(vec![rumor]),
        Message::Seen(vec![rumor]),
        Message::Direct { seq, topic: topic.clone(), payload: payload.clone() },
        Message::Done { seq },
        Message::Answer { query: seq, status: AnswerStatus::Error, payload: payload.clone() },
        Message::History { unused: 3, table: vec![(id, settled)] },
        Message::Part { last: true, bytes: payload.clone() },
        Message::Relay { number: 5, groups },
        Message::Relayed { refused: true, numbers: vec![1, 500] },
        Message::Reach { asks: true, nonce: 9, to: six.1 },
        Message::Padding { bytes: 3 },
        Message::Cluster(cluster),
        Message::Leaving(vec![seq, 2]),
        Message::Inquiry { name: "api-1".into(), address: four.1 },
        Message::ClockReport { wall_ms: 1_790_000_000_000 },
        Message::NoStream,
        Message::LoopbackRejected { remote: four.1 },
        Message::RumorPoll,
        Message::DirectTo { to: id, seq, topic, payload },
        Message::HybridClock(Stamp(0x01a0_c450_6c00_0007)),
        Message::Reserve { key_hash: 7, stamp: Stamp(9 << 16), held: None },
        Message::Reserved {
            key_hash: 7,
            highest: Version { stamp: Stamp(9 << 16), writer: id },
            held: Some(Version { stamp: Stamp(8 << 16), writer: id }),
        },
        Message::Batch { span: Some(Span { first: 1, last: 2 }), entries: Arc::default() },
        Message::BatchAck { refused: true },
        Message::Repair,
        Message::StoreFull,
        Message::PollKeys(vec![PolledKey {
            key_hash: 7,
            version: Version { stamp: Stamp(9 << 16), writer: id },
            tag: 5,
        }]),
        Message::Awaits(vec![id]),
        Message::NoRoom { key_hash: 7, version: Version { stamp: Stamp(9 << 16), writer: id } },
        Message::Survivors(Survivors {
            base: 8,
            members: vec![SavedVoter { id, name: "api-1".into() }],
            given_up: vec![id],
            former_ids: vec![id],
        }),
        Message::SavedVoters(SavedVoters {
            is_request: true,
            is_current: false,
            group: 9,
            base: 8,
            voters: vec![SavedVoter { id, name: "api-1".into() }],
            given_up: vec![id],
            former_ids: vec![id],
        }),
        Message::GroupsMerged { confirmed: true },
        Message::Births {
            group: 7,
            births: Births {
                own: Birth::of_group(2 << 24),
                oldest: Birth::of_group(1 << 24),
                unused: Some(((3, 1), (7, 8))),
            },
        },
        Message::CoveragePoll { writers: 1, keys: 2 },
        Message::Coverage {
            taken: Second(9),
            rows: Box::new(CoverageRows {
                began: Second(1),
                evicted: Second(2),
                expired: Second(3),
                writers: vec![CoverageRow { id: 4, until: Stamp(5), used: Second(6) }],
                keys: Vec::new(),
            }),
        },
        Message::QuorumPoll { asked: 5, forced: Some(Box::new(ForcedTerm { term: term_of(id), view: 6 })) },
        Message::QuorumReport {
            asked: 5,
            report: Box::new(QuorumReport {
                is_synced: true,
                view: 6,
                token_floor: 7,
                term: Some(term_of(id)),
                lost: vec![LostProcess {
                    is_voter: true,
                    has_exited: false,
                    id,
                    record: Some(ProcessRecord {
                        name: "api-1".into(),
                        address: ([10, 0, 0, 1], 7946).into(),
                    }),
                }],
                ..QuorumReport::default()
            }),
        },
        Message::VoterPoll { id },
        Message::VoterRecord(VoterRecord {
            has_exited: false,
            counts_as_exited: true,
            is_removed: false,
            id,
            record: Some(ProcessRecord { name: "api-1".into(), address: ([10, 0, 0, 1], 7946).into() }),
        }),
        Message::SavedTerm(Box::new(SavedTerm {
            terms: Some(hearsay_locks::types::VotedTerms { current: term_of(id), accepted: None }),
            exited: vec![id],
            left: vec![id],
        })),
        Message::Directories(Box::new(Directories {
            is_request: true,
            asked: 2,
            base: 3,
            voters: vec![LastVoter { is_given_up: false, id, needed_until: 4, holder: Some(MemberId(5)) }],
        })),
        Message::GapPoll,
        Message::GapReport(Box::new(GapReport {
            is_stale: true,
            is_partial: false,
            term: Some(term_of(id)),
        })),
        Message::CatchUpOffer { finished: 3, report: Box::default() },
        Message::SeedMinority,
        Message::CatchUpWant { gap: 3 },
        Message::Covered { member: MemberId(1), expired: Second(2), writers: vec![(MemberId(3), Stamp(4))] },
        Message::RoundTrip { millis: 400 },
        Message::EventLoop(LoopStatus { wants_ack: true, phase: 3, seen: 2, blocked_ms: 900, features: 5 }),
        Message::PartialList {
            skips_offers: true,
            skips_wants: false,
            seq,
            settled,
            ranges: vec![ListRange { first: 0, last: 400, tags: Vec::new() }],
        },
    ];
    messages.extend(holder_writes_messages(id));
    messages.extend(
        lock_bodies()
            .into_iter()
            .map(|body| Message::Locks(Box::new(LockMessage { group: 9, term: 8, body }))),
    );
    messages
}

#[test]
fn encoded_messages_match_the_test_vectors() {
    let (mut found, mut kinds) = (String::new(), BTreeSet::new());
    for message in messages() {
        let bytes = datagram(&message)[HEADER_BYTES..].to_vec();
        kinds.insert(bytes[0]);
        let name = format!("{message:?}").replace("Locks(LockMessage { group: 9, term: 8, body: ", "Locks ");
        let name: String = name.chars().take_while(|c| c.is_alphanumeric() || *c == ' ').collect();
        let hex: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
        found += &format!("{} {hex}\n", name.trim().replace(' ', "."));
        assert_eq!(decode(&datagram(&message), &LIMITS, Framing::Datagram).unwrap().messages, [message]);
    }
    for row in Message::ROWS {
        assert!(kinds.contains(&row.number), "there is no example of {}", row.name);
    }
    assert_up_to_date("src/shared/wire/tests/vectors.txt", &found);
}

fn holder_writes_messages(member: MemberId) -> [Message; 8] {
    let write = KeyVersion { key_hash: 1, version: Version { stamp: Stamp(2), writer: member } };
    let row = |position, required| WriteRow { position, left_ms: 3, member, required };
    let rows = vec![row(5, Required::Write(write)), row(6, Required::Log(200))];
    let list =
        WriteList { log: LogId { owner: member, scope: LogScope::Lock(7) }, after: 4, until: 300, rows };
    let done = LockMessage { group: 9, term: 8, body: Body::Done { at: 7, request: 6 } };
    let report = LogReport { until: 300, is_for_all_locks: true };
    [
        Message::LocksAfter { lists: vec![list.clone()], message: Box::new(done) },
        Message::WritesPoll { is_long: true, log: LogId::own(member), after: 4, until: 300 },
        Message::Writes(Box::new(list)),
        Message::WritesWant { is_stalled: true, versions: vec![write] },
        Message::WritesRecord(Record::Entry(Arc::new(entry()))),
        Message::WritesAbsent(vec![write]),
        Message::WritesReport(report),
        Message::WritesCopied(report),
    ]
}
