//! Saves the values that a member has discarded to a file that `hearsay restore` reads. `docs/production/backup.md` has
//! the format.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use hearsay_proto::entry::{Entry, Key, NAMESPACED};
use hearsay_proto::log_record::{Fact, to_json};
use hearsay_proto::saved_rows::Own;
use hearsay_proto::time::Wall;
use ring::digest::{Context, SHA256};

use super::DiskStore;
use super::files::{Files, OpenFile};

/// The files that are kept, newest first.
const FILES: [&str; 3] = ["discarded-1.backup", "discarded-2.backup", "discarded-3.backup"];
const PARTIAL_FILE: &str = "discarded.partial";
/// A merge discards its values in several batches. Those within this time of the first share a file.
const SHARED_FILE_MS: u64 = 600_000;
/// The values of a shared file stay in memory, so a file above this size is not extended.
const SHARED_BYTES_MAX: u64 = 16 << 20;
const WRITE_BYTES: usize = 256 << 10;

/// Writes and rotates the files of discarded values.
#[derive(Default)]
pub(super) struct DiscardFiles {
    /// When the newest file was begun, and its values, while it can be extended.
    newest: Option<(Wall, BTreeMap<Key, Arc<Entry>>)>,
}

impl DiscardFiles {
    /// Durably adds `entries` to the first of [`FILES`]. After an error, the earlier files still exist.
    fn save(
        &mut self,
        files: &dyn Files,
        label: &str,
        own: &Own,
        entries: Vec<Arc<Entry>>,
    ) -> io::Result<()> {
        let shared = self.newest.take().filter(|(since, _)| own.seen.0.abs_diff(since.0) < SHARED_FILE_MS);
        let is_new = shared.is_none();
        let (since, mut values) = shared.unwrap_or((own.seen, BTreeMap::new()));
        values.extend(entries.into_iter().map(|entry| (entry.key.clone(), entry)));
        let written =
            files.create(PARTIAL_FILE).and_then(|mut file| write_backup(&mut *file, label, own, &values));
        let bytes = written.inspect_err(|_| drop(files.remove(PARTIAL_FILE)))?;
        for pair in FILES.windows(2).rev() {
            if is_new && files.open(pair[0])?.is_some() {
                files.rename(pair[0], pair[1])?;
            }
        }
        files.rename(PARTIAL_FILE, FILES[0])?;
        self.newest = (bytes <= SHARED_BYTES_MAX).then_some((since, values));
        files.sync()
    }
}

impl DiskStore {
    /// Saves discarded values. A failure is only recorded, because it must not stop later writes.
    pub(super) fn save_discarded(&mut self, own: &Own, entries: Vec<Arc<Entry>>) {
        if !entries.is_empty() {
            let saved = self.discard_files.save(&*self.files, &self.label, own, entries);
            let path = self.path.with_file_name(FILES[0]).display().to_string();
            self.discard_file = Some(saved.map(|()| path).map_err(|error| error.to_string()));
        }
    }
}

/// Writes and syncs a whole backup. Returns its size.
fn write_backup(
    file: &mut dyn OpenFile,
    label: &str,
    own: &Own,
    values: &BTreeMap<Key, Arc<Entry>>,
) -> io::Result<u64> {
    let warning = "the file has only the values that this member discarded, which may be outdated or deleted";
    let header = to_json(&[
        ("format", text("hearsay-backup")),
        ("version", Fact::Number(1.0)),
        ("cluster", text(label)),
        ("member", text(&own.name)),
        ("takenAt", text(&iso_time(own.seen))),
        ("warnings", Fact::List(vec![text(warning)])),
    ]);
    let (mut hash, mut buffer, mut written) = (Context::new(&SHA256), String::new(), 0);
    for line in [header].into_iter().chain(values.values().map(|entry| entry_line(entry))) {
        let line = line + "\n";
        hash.update(line.as_bytes());
        buffer += &line;
        if buffer.len() >= WRITE_BYTES {
            file.write(written, buffer.as_bytes())?;
            written += std::mem::take(&mut buffer).len() as u64;
        }
    }
    let sha256 = hash.finish().as_ref().iter().map(|byte| format!("{byte:02x}")).collect::<Vec<_>>().concat();
    buffer += &to_json(&[("keys", Fact::Number(values.len() as f64)), ("sha256", text(&sha256))]);
    buffer.push('\n');
    file.write(written, buffer.as_bytes())?;
    file.sync()?;
    Ok(written + buffer.len() as u64)
}

fn text(text: &str) -> Fact {
    Fact::Text(text.into())
}

fn entry_line(entry: &Entry) -> String {
    let namespaced = entry.key.strip_prefix(NAMESPACED).map(String::from_utf8_lossy);
    let mut fields = match namespaced.as_deref().and_then(|rest| rest.split_once('\0')) {
        Some((namespace, key)) => vec![("namespace", text(namespace)), ("key", text(key))],
        None => vec![("key", text(&String::from_utf8_lossy(&entry.key)))],
    };
    fields.push(("base64", text(&base64(&entry.value))));
    fields.extend(entry.expires_at().map(|at| ("expiresAt", Fact::Number(at.0 as f64))));
    to_json(&fields)
}

fn base64(bytes: &[u8]) -> String {
    const DIGITS: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/";
    let encode = |chunk: &[u8]| {
        let bits =
            chunk.iter().fold(0, |bits, byte| bits << 8 | usize::from(*byte)) << (8 * (3 - chunk.len()));
        [0, 1, 2, 3]
            .map(|n| if n <= chunk.len() { char::from(DIGITS[bits >> (18 - 6 * n) & 63]) } else { '=' })
    };
    bytes.chunks(3).flat_map(encode).collect()
}

/// Formats a time in ISO 8601. Years are counted from March, so that the leap day is the last.
fn iso_time(at: Wall) -> String {
    let (days, secs) = (at.0 / 86_400_000 + 719_468, at.0 / 1_000 % 86_400);
    let (era, day_of_era) = (days / 146_097, days % 146_097);
    let year = (day_of_era - day_of_era / 1_460 + day_of_era / 36_524 - day_of_era / 146_096) / 365;
    let day_of_year = day_of_era - (365 * year + year / 4 - year / 100);
    let month = (5 * day_of_year + 2) / 153;
    let day = day_of_year - (153 * month + 2) / 5 + 1;
    let (year, month) = (era * 400 + year + month / 10, (month + 2) % 12 + 1);
    let (hour, minute, second, ms) = (secs / 3_600, secs / 60 % 60, secs % 60, at.0 % 1_000);
    format!("{year:04}-{month:02}-{day:02}T{hour:02}:{minute:02}:{second:02}.{ms:03}Z")
}

#[cfg(test)]
mod tests {
    use hearsay_proto::entry::Version;
    use hearsay_proto::member::{Generation, Incarnation, MemberId};
    use hearsay_proto::time::Stamp;

    use super::*;
    use crate::storage::disk::Disk;

    #[test]
    fn encodings_match_those_of_javascript() {
        assert_eq!([&b""[..], b"f", b"fo", b"foo\xff"].map(base64), ["", "Zg==", "Zm8=", "Zm9v/w=="]);
        assert_eq!(iso_time(Wall(1_709_251_199_007)), "2024-02-29T23:59:59.007Z");
        assert_eq!(iso_time(Wall(1_700_000_000_000)), "2023-11-14T22:13:20.000Z");
        let (key, value) = ([NAMESPACED, b"drafts\0a\0b"].concat().into(), Arc::from(*b"1"));
        let entry = Entry { key, value, version: Version::default(), tombstone: false, ttl_ms: Some(9) };
        assert_eq!(
            entry_line(&entry),
            r#"{"namespace":"drafts","key":"a\u0000b","base64":"MQ==","expiresAt":9}"#
        );
    }

    #[test]
    fn one_merge_shares_a_file_and_only_the_newest_files_are_kept() {
        let (files, mut discards) = (Disk::default(), DiscardFiles::default());
        for (key, ms) in [(b"a", 0), (b"b", 1), (b"c", 2), (b"d", 3), (b"e", 3)] {
            let (generation, id, incarnation) = (Generation(1), MemberId(1), Incarnation(0));
            let seen = Wall(ms * SHARED_FILE_MS);
            let own = Own { name: "api-1".into(), generation, id, incarnation, clock: Stamp(0), seen };
            let (key, value, version) = (Arc::from(&key[..]), Arc::default(), Version::default());
            let entry = Entry { key, value, version, tombstone: false, ttl_ms: None };
            discards.save(&files, "shop", &own, vec![Arc::new(entry)]).unwrap();
        }
        let keys = FILES.map(|name| {
            let mut bytes = [0; 1_024];
            files.open(name).unwrap().unwrap().read(0, &mut bytes).unwrap();
            let text = String::from_utf8_lossy(&bytes);
            text.lines()
                .filter_map(|line| line.strip_prefix("{\"key\":\"")?.chars().next())
                .collect::<String>()
        });
        assert_eq!(keys, ["de", "c", "b"]);
    }
}
