//! Writes and extends a file that `hearsay restore` reads. `docs/production/backup.md` has the format.

use std::io::{self, BufRead, BufReader, Read};
use std::sync::Arc;

use hearsay_proto::entry::{Entry, NAMESPACED};
use hearsay_proto::log_record::{Fact, to_json};
use hearsay_proto::saved_rows::Own;
use hearsay_proto::time::Wall;
use ring::digest::{Context, SHA256};

use super::files::OpenFile;

const WRITE_BYTES: usize = 256 << 10;
const FOOTER_START: &[u8] = b"{\"keys\":";
/// More than the size of any footer.
const TAIL_BYTES: u64 = 128;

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
        let header = to_json(&[
            ("format", text("hearsay-backup")),
            ("version", Fact::Number(1.0)),
            ("cluster", text(label)),
            ("member", text(&own.name)),
            ("takenAt", text(&iso_time(own.seen))),
            ("warnings", Fact::List(vec![text(warning)])),
            ("order", text("time")),
        ]) + "\n";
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
            let line = entry_line(entry) + "\n";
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
        let digits: Vec<String> =
            self.hash.clone().finish().as_ref().iter().map(|byte| format!("{byte:02x}")).collect();
        to_json(&[("keys", Fact::Number((self.lines - 1) as f64)), ("sha256", text(&digits.concat()))]) + "\n"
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

    use super::*;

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
}
