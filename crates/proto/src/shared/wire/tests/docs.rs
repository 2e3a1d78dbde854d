//! Generates the tables in `crates/proto/WIRE.md` from the message declarations.

use hearsay_base::codec::Row;
use hearsay_locks::types::*;
use hearsay_locks::{Body, Holders, LockMessage};

use super::super::*;
use super::{assert_up_to_date, path};
use crate::shared::entry::{EntryRef, KEY_BYTES_MAX, Version};
use crate::shared::history::{Birth, Births};
use crate::shared::member::{Accuser, Generation, Incarnation, Liveness, Member, MemberId, Profile};
use crate::shared::record::{RumorId, Tree};
use crate::time::{Second, Stamp};

const PAGE: &str = "WIRE.md";
const MARKS: [&str; 2] = ["<!-- <messages> -->\n", "<!-- </messages> -->"];

/// Converts a variant's name to its name in the manual: `PingVia` to `PING_VIA`, and `IHave` to `IHAVE`.
fn name(kind: &str) -> String {
    let mut name = String::new();
    for letter in kind.chars() {
        if letter.is_uppercase() && name.ends_with(|before: char| before.is_lowercase()) {
            name.push('_');
        }
        name.push(letter);
    }
    name.to_uppercase()
}

/// Formats a row's fields for the manual, with normal spacing and with constants replaced by their values.
fn fields(row: &Row) -> String {
    let constants = [
        ("{ HELLO_BYTES - 12 }", HELLO_BYTES - 12),
        ("BATCH_BYTES_MAX", BATCH_BYTES_MAX),
        ("STATEMENTS_MAX", STATEMENTS_MAX),
        ("WELCOME_PEERS_MAX", WELCOME_PEERS_MAX),
        ("POLLED_KEYS_MAX", POLLED_KEYS_MAX),
        ("LEAVING_QUERIES_MAX", LEAVING_QUERIES_MAX),
        ("TOPIC_BYTES_MAX", TOPIC_BYTES_MAX),
        ("CLUSTER_IDS_MAX", CLUSTER_IDS_MAX),
        ("KEY_BYTES_MAX", KEY_BYTES_MAX),
        ("SAVED_EXITS_MAX", SAVED_EXITS_MAX),
        ("SAVED_VOTERS_MAX", SAVED_VOTERS_MAX),
        ("VOTERS_MAX", VOTERS_MAX),
        ("HOLDERS_MAX", HOLDERS_MAX),
        ("LOST_PROCESSES_MAX", LOST_PROCESSES_MAX),
        ("REQUESTS_MAX", REQUESTS_MAX),
    ];
    let mut text = row.fields.split_whitespace().collect::<Vec<_>>().join(" ");
    for (name, value) in constants {
        text = text.replace(name, &value.to_string());
    }
    let aliases = [
        ("Arc<str>", "text"),
        ("Arc<[u8]>", "bytes"),
        ("&'a [u8]", "bytes"),
        ("Time", "u64"),
        ("LockKey", "u128"),
    ];
    let pointers = [
        ("Arc<Profile>", "Profile"),
        ("Box<LockMessage>", "LockMessage"),
        ("Box<SavedTerm>", "SavedTerm"),
        ("Box<Directories>", "Directories"),
        ("Box<CoverageRows>", "CoverageRows"),
        ("Box<ForcedTerm>", "ForcedTerm"),
        ("Box<GapReport>", "GapReport"),
        ("Box<QuorumReport>", "QuorumReport"),
        ("Box<WriteList>", "WriteList"),
        ("Tags as ", ""),
    ];
    for (old, new) in [(" :", ":"), (" ,", ","), (", if", " if"), ("? ", "?"), ("! ", "!"), ("|", "\\|")]
        .into_iter()
        .chain(aliases)
        .chain(pointers)
    {
        text = text.replace(old, new);
    }
    let text = text.trim_end_matches(',');
    if text.is_empty() { String::new() } else { format!("`{text}`") }
}

fn messages<'a, T: Layout<'a>>(columns: &str) -> String {
    let row = |row: &Row| {
        let purpose = row.purpose.split_inclusive(". ").next().unwrap_or("").trim();
        let purpose = if purpose.is_empty() { String::new() } else { format!(" {purpose} |") };
        format!("| {} {} | {} |{purpose}\n", row.number, name(row.name), fields(row))
    };
    format!("{columns}{}", T::ROWS.iter().map(row).collect::<String>())
}

/// Returns the table row for a struct, or for an enum with the numbers of its variants.
fn part<'a, T: Layout<'a>>() -> String {
    let name = std::any::type_name::<T>().rsplit("::").next().unwrap();
    let row = |row: &Row| match row.name {
        "" => fields(row),
        name => format!("{} {name} {}", row.number, fields(row)).trim().to_owned(),
    };
    format!("| `{name}` | {} |\n", T::ROWS.iter().map(row).collect::<Vec<_>>().join(", "))
}

/// Returns table rows for the types in `file` that have a custom encoding, taken from their doc comments.
fn custom_encodings(file: &str) -> String {
    let source = std::fs::read_to_string(path(file)).unwrap();
    let mut rows = String::new();
    let mut comment = Vec::new();
    for line in source.lines() {
        if let Some(text) = line.strip_prefix("/// ") {
            comment.push(text);
        } else if let Some(name) = line.strip_prefix("impl Field<'_> for ").or(line.strip_prefix("struct ")) {
            assert!(!comment.is_empty(), "say how it is sent: {line}");
            rows += &format!("| `{}` | {} |\n", name.trim_end_matches([' ', '{', ';']), comment.join(" "));
        } else {
            comment.clear();
        }
    }
    rows
}

#[test]
fn wire_format_page_matches_the_message_declarations() {
    let mut parts = [
        part::<MemberId>(),
        part::<Generation>(),
        part::<Incarnation>(),
        part::<Stamp>(),
        part::<Second>(),
        part::<Liveness>(),
        part::<Tree>(),
        part::<AnswerStatus>(),
        part::<RumorId>(),
        part::<Accuser>(),
        part::<Version>(),
        part::<PolledKey>(),
        part::<KeyVersion>(),
        part::<LogScope>(),
        part::<LogId>(),
        part::<Required>(),
        part::<WriteRow>(),
        part::<WriteList>(),
        part::<LogReport>(),
        part::<Profile>(),
        part::<Member>(),
        part::<EntryRef<'_>>().replace("<'_>", ""),
        part::<Roots>(),
        part::<Beat>(),
        part::<WalkItem>(),
        part::<DiffItem>(),
        part::<Span>(),
        part::<Cluster>(),
        part::<SavedVoter>(),
        part::<SavedVoters>(),
        part::<GapReport>(),
        part::<Survivors>(),
        part::<QuorumReport>(),
        part::<LostProcess>(),
        part::<ProcessRecord>(),
        part::<VoterRecord>(),
        part::<SavedTerm>(),
        part::<Directories>(),
        part::<LastVoter>(),
        part::<VotedTerms>(),
        part::<ForcedTerm>(),
        part::<LoopStatus>(),
        part::<Births>(),
        part::<Birth>(),
        part::<CoverageRows>(),
        part::<CoverageRow>(),
        part::<LockMessage>(),
        part::<Holders>(),
        part::<SyncEntry>(),
        part::<LastVote>(),
        part::<Ballot>(),
    ]
    .concat();
    parts += &custom_encodings("src/shared/wire/parts.rs");
    parts += &custom_encodings("../locks/src/message.rs");
    let tables = format!(
        "{}\nThe `Body` of LOCKS:\n\n{}\nField types:\n\n| type | encoding |\n|---|---|\n{parts}",
        messages::<Message>("| kind | fields | purpose |\n|---|---|---|\n"),
        messages::<Body>("| kind | fields | purpose |\n|---|---|---|\n"),
    );
    let page = std::fs::read_to_string(path(PAGE)).unwrap();
    let (before, rest) = page.split_once(MARKS[0]).unwrap();
    let (_, after) = rest.split_once(MARKS[1]).unwrap();
    let page = [before, MARKS[0], &tables, MARKS[1], after].concat();
    for word in
        tables.split('`').skip(1).step_by(2).flat_map(|code| code.split(|c: char| !c.is_alphanumeric()))
    {
        let is_type = word.starts_with(char::is_uppercase) && word.ends_with(char::is_lowercase);
        let is_type =
            is_type && !["Vec", "Option", "Some"].contains(&word) && !tables.contains(&format!("::{word}"));
        let is_explained = page.contains(&format!("`{word}`")) || before.contains(word);
        assert!(!is_type || is_explained, "the page does not say how `{word}` is sent");
    }
    assert_up_to_date(PAGE, &page);
}
