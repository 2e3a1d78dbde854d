//! Writes and extends a file that `hearsay restore` reads. `docs/production/backup.md` has the format.

use std::io::{self, BufRead, BufReader, Read};
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use base64::prelude::{BASE64_STANDARD, Engine};
use hearsay_proto::entry::{Entry, NAMESPACED};
use hearsay_proto::saved_rows::Own;
use hearsay_proto::time::Wall;
use ring::digest::{Context, SHA256};
use serde::Serialize;
use serde_json::json;

use super::files::OpenFile;

const WRITE_BYTES: usize = 256 << 10;
const FOOTER_START: &[u8] = b"{\"keys\":";
/// More than the size of any footer.
const TAIL_BYTES: u64 = 128;
/// The end of the year 9999. RFC 3339 has no later time.
const TIME_MAX_MS: u64 = 253_402_300_799_999;

/// The lines of a backup before its footer.
#[derive(Clone)]
pub(super) struct BackupFile {
    pub bytes: u64,
    lines: u64,
    hash: Context,
}

impl BackupFile {
    fn empty() -> BackupFile {
        BackupFile { bytes: 0, lines: 0, hash: Context::new(&SHA256) }
    }

    /// Writes the header to an empty file.
    pub fn create(file: &mut dyn OpenFile, label: &str, own: &Own, warning: &str) -> io::Result<BackupFile> {
        let header = json!({
            "format": "hearsay-backup",
            "version": 1,
            "cluster": label,
            "member": *own.name,
            "takenAt": iso_time(own.seen),
            "warnings": [warning],
            "order": "time",
        });
        let header = format!("{header}\n");
        file.write(0, header.as_bytes())?;
        let mut backup = BackupFile::empty();
        backup.count(header.as_bytes());
        Ok(backup)
    }

    /// The size of the whole file.
    pub fn file_bytes(&self) -> u64 {
        self.bytes + self.footer().len() as u64
    }

    /// Durably adds entries. After an error, it tries to leave the file as it was.
    pub fn append(&mut self, file: &mut dyn OpenFile, entries: &[Arc<Entry>]) -> io::Result<()> {
        let mut longer = self.clone();
        longer.replace_footer(file, entries).inspect_err(|_| drop(self.replace_footer(file, &[])))?;
        *self = longer;
        Ok(())
    }

    /// Each step is synced, so that a file with a footer is complete even after a power failure.
    fn replace_footer(&mut self, file: &mut dyn OpenFile, entries: &[Arc<Entry>]) -> io::Result<()> {
        file.truncate(self.bytes)?;
        file.sync()?;
        let mut buffer = String::new();
        for (index, entry) in entries.iter().enumerate() {
            let line = entry_line(entry)? + "\n";
            self.count(line.as_bytes());
            buffer += &line;
            if buffer.len() >= WRITE_BYTES || index + 1 == entries.len() {
                file.write(self.bytes - buffer.len() as u64, buffer.as_bytes())?;
                buffer.clear();
            }
        }
        file.sync()?;
        file.write(self.bytes, self.footer().as_bytes())?;
        file.sync()
    }

    /// If a crash has interrupted [`BackupFile::append`], ends the file after its last whole entry.
    pub fn repair(file: &mut dyn OpenFile) -> io::Result<()> {
        let (at, mut line) = (file.len()?.saturating_sub(TAIL_BYTES), Vec::new());
        FileReader { file, at }.read_to_end(&mut line)?;
        let last = line.split_inclusive(|byte| *byte == b'\n').next_back();
        if last.is_some_and(|last| last.starts_with(FOOTER_START) && is_whole(last)) {
            return Ok(());
        }
        let (mut backup, mut reader) = (BackupFile::empty(), BufReader::new(FileReader { file, at: 0 }));
        loop {
            line.clear();
            reader.read_until(b'\n', &mut line)?;
            if !is_whole(&line) {
                break;
            }
            // A crash leaves nothing after a footer, so this file was edited.
            if line.starts_with(FOOTER_START) {
                return Ok(());
            }
            backup.count(&line);
        }
        if backup.lines > 0 { backup.replace_footer(file, &[]) } else { Ok(()) }
    }

    fn count(&mut self, line: &[u8]) {
        self.hash.update(line);
        self.bytes += line.len() as u64;
        self.lines += 1;
    }

    fn footer(&self) -> String {
        format!("{}\n", json!({ "keys": self.lines - 1, "sha256": hex::encode(self.hash.clone().finish()) }))
    }
}

/// Blocks that a power failure has lost read as zeros.
fn is_whole(line: &[u8]) -> bool {
    line.ends_with(b"\n") && !line.contains(&0)
}

struct FileReader<'a> {
    file: &'a mut dyn OpenFile,
    at: u64,
}

impl Read for FileReader<'_> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        self.file.read(self.at, out).inspect(|bytes| self.at += *bytes as u64)
    }
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct EntryLine<'a> {
    #[serde(skip_serializing_if = "Option::is_none")]
    namespace: Option<&'a str>,
    key: &'a str,
    base64: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    expires_at: Option<u64>,
}

fn entry_line(entry: &Entry) -> serde_json::Result<String> {
    let whole_key = String::from_utf8_lossy(&entry.key);
    let namespaced = entry.key.strip_prefix(NAMESPACED).map(String::from_utf8_lossy);
    let (namespace, key) = namespaced.as_deref().and_then(|rest| rest.split_once('\0')).unzip();
    serde_json::to_string(&EntryLine {
        namespace,
        key: key.unwrap_or(&whole_key),
        base64: BASE64_STANDARD.encode(&entry.value),
        expires_at: entry.expires_at().map(|at| at.0),
    })
}

fn iso_time(at: Wall) -> String {
    humantime::format_rfc3339_millis(UNIX_EPOCH + Duration::from_millis(at.0.min(TIME_MAX_MS))).to_string()
}

#[cfg(test)]
mod tests {
    use hearsay_proto::entry::Version;

    use super::*;

    #[test]
    fn encodings_match_those_of_javascript() {
        assert_eq!(iso_time(Wall(1_709_251_199_007)), "2024-02-29T23:59:59.007Z");
        assert_eq!(iso_time(Wall(1_700_000_000_000)), "2023-11-14T22:13:20.000Z");
        assert_eq!(iso_time(Wall(u64::MAX)), "9999-12-31T23:59:59.999Z");
        let (key, value) = ([NAMESPACED, b"drafts\0a\0b"].concat().into(), Arc::from(*b"1"));
        let entry = Entry { key, value, version: Version::default(), tombstone: false, ttl_ms: Some(9) };
        assert_eq!(
            entry_line(&entry).unwrap(),
            r#"{"namespace":"drafts","key":"a\u0000b","base64":"MQ==","expiresAt":9}"#
        );
    }
}
