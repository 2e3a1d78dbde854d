//! Converts between the types of JavaScript and those of the runtime. Milliseconds become durations here.

use std::time::Duration;

use hearsay_proto::CallError;
use hearsay_proto::config::{Config, Setting};
use hearsay_proto::entry::Entry;
use hearsay_proto::member::{Member, Tags};
use hearsay_proto::output::{Change, Healed};
use hearsay_proto::phi::Model;
use hearsay_runtime::{Error, Options};
use napi::bindgen_prelude::Uint8Array;
use napi_derive::napi;

/// What a call throws. Its code is one of those in `ts/common/errors.ts`.
pub type JsError = napi::Error<&'static str>;

/// Turns an error of the runtime into one that JavaScript can catch.
pub fn refused(error: impl Into<Error>) -> JsError {
    let error = error.into();
    JsError::new(error.code(), error.to_string())
}

/// Options of `Cluster.start`, checked by `ts/options/check.ts`.
#[napi(object, object_to_js = false)]
pub struct StartOptions {
    /// Name of the member.
    pub name: String,
    /// Label that keeps clusters apart.
    pub cluster: String,
    /// `host:port` on which the member listens.
    pub bind: String,
    /// `host:port` by which others reach the member, or the name of an interface, or a network.
    pub advertise: Option<String>,
    /// `host:port` of each seed.
    pub seeds: Vec<String>,
    /// Whether the seeds come from a function of the user. Then a call of `join` brings them.
    pub seeds_follow: Option<bool>,
    /// Keys and values of the tags in turn.
    pub tags: Vec<String>,
    /// Cluster keys of 32 bytes each.
    pub keys: Vec<Uint8Array>,
    /// Set of defaults: `local`, `lan` or `wan`.
    pub profile: String,
    /// Names and values in turn of the options that `hearsay_proto::config` declares. A missing one has the default of the profile.
    pub settings: Vec<String>,
    /// Whether JavaScript reads streams of messages itself and passes the bytes to `received`.
    pub reads_streams: Option<bool>,
    /// `storage.path`: folder of the store on disk, as an absolute path.
    pub storage_path: Option<String>,
}

/// Options of a stand-alone phi detector, checked by `ts/tools/phi.ts`. Durations are in ms.
#[napi(object, object_to_js = false)]
pub struct PhiSettings {
    /// Assumed distribution of heartbeat intervals: `normal`, `exponential` or `pekko`.
    pub model: Option<String>,
    /// Phi from which on the observed process is not available.
    pub threshold: Option<f64>,
    /// How many of the latest heartbeat intervals are used.
    pub window_size: Option<u32>,
    /// Least standard deviation that is assumed of the intervals.
    pub min_std_dev_ms: Option<f64>,
    /// Silence that is accepted on top of the mean interval.
    pub acceptable_pause_ms: Option<f64>,
    /// Interval that is assumed after the first heartbeat.
    pub first_heartbeat_estimate_ms: Option<f64>,
}

/// The model of this name; an unknown one is refused.
pub fn model(name: &str) -> Result<Model, JsError> {
    Model::read(name).ok_or_else(|| JsError::new("ERR_HEARSAY_OPTION", format!("no model is named {name}")))
}

/// Tags from a list with keys and values in turn.
pub fn tags(flat: Vec<String>) -> Tags {
    let mut flat = flat.into_iter();
    let mut tags = Tags::new();
    while let (Some(key), Some(value)) = (flat.next(), flat.next()) {
        tags.insert(key, value);
    }
    tags
}

/// Cluster keys as the runtime takes them.
///
/// # Errors
/// If a key has not 32 bytes.
pub fn keys(given: &[Uint8Array]) -> Result<Vec<[u8; 32]>, JsError> {
    let wrong = |_| JsError::new("ERR_HEARSAY_OPTION", "a key must have 32 bytes".to_owned());
    given.iter().map(|key| key.as_ref().try_into().map_err(wrong)).collect()
}

/// A duration from milliseconds. Negative numbers, NaN and infinity become zero.
pub fn millis(ms: f64) -> Duration {
    Duration::try_from_secs_f64(ms / 1e3).unwrap_or_default()
}

impl StartOptions {
    /// Converts to the options of the runtime.
    ///
    /// # Errors
    /// If the profile or an option is unknown or has no such value, or a key has not 32 bytes.
    pub fn into_options(self) -> Result<Options, JsError> {
        let mut config = match self.profile.as_str() {
            "local" => Config::local(),
            "wan" => Config::wan(),
            "lan" => Config::lan(),
            other => return Err(JsError::new("ERR_HEARSAY_OPTION", format!("no profile is named {other}"))),
        };
        config.label = self.cluster;
        for setting in self.settings.chunks_exact(2) {
            let [name, value] = setting else { continue };
            config.set(name, value).map_err(|error| refused(CallError::Config(error)))?;
        }
        let keys = keys(&self.keys)?;
        Ok(Options {
            config,
            name: self.name,
            bind: self.bind,
            advertise: self.advertise,
            tags: tags(self.tags),
            keys,
            seeds: self.seeds,
            seeds_follow: self.seeds_follow.unwrap_or(false),
            storage: self.storage_path.map(std::path::PathBuf::from),
        })
    }
}

/// Packed records, little-endian. Strings and byte strings have a u32 length before them, lists their number, and numbers are f64. Each
/// method adds to the end, and returns the same records for the next one.
#[derive(Default)]
pub struct Packed(pub Vec<u8>);

impl Packed {
    /// Adds a record: its length in four bytes, its kind in one, and then what `body` adds.
    pub fn record(&mut self, kind: u8, body: impl FnOnce(&mut Packed) -> &mut Packed) {
        let at = self.0.len();
        body(self.plain(&[0, 0, 0, 0, kind]));
        let length = (self.0.len() - at - 4) as u32;
        if let Some(head) = self.0.get_mut(at..at + 4) {
            head.copy_from_slice(&length.to_le_bytes());
        }
    }

    /// Length of the record at this place, its own length included.
    pub fn record_at(&self, at: usize) -> Option<usize> {
        let head: [u8; 4] = self.0.get(at..at + 4)?.try_into().ok()?;
        Some(u32::from_le_bytes(head) as usize + 4)
    }

    /// The kind of the record at this place.
    pub fn kind_at(&self, at: usize) -> Option<u8> {
        self.0.get(at + 4).copied()
    }

    /// Adds bytes without a length before them.
    pub fn plain(&mut self, bytes: &[u8]) -> &mut Packed {
        self.0.extend_from_slice(bytes);
        self
    }

    /// Adds one byte.
    pub fn byte(&mut self, byte: u8) -> &mut Packed {
        self.plain(&[byte])
    }

    /// Adds one byte, 0 or 1.
    pub fn flag(&mut self, flag: bool) -> &mut Packed {
        self.byte(u8::from(flag))
    }

    /// Adds a number.
    pub fn number(&mut self, number: f64) -> &mut Packed {
        self.plain(&number.to_le_bytes())
    }

    /// Adds a byte string.
    pub fn bytes(&mut self, bytes: &[u8]) -> &mut Packed {
        self.plain(&(bytes.len() as u32).to_le_bytes()).plain(bytes)
    }

    /// Adds a string.
    pub fn text(&mut self, text: &str) -> &mut Packed {
        self.bytes(text.as_bytes())
    }

    /// Adds a list, each item of it by `add`.
    pub fn list<T>(
        &mut self,
        items: impl IntoIterator<Item = T, IntoIter: ExactSizeIterator>,
        add: impl Fn(&mut Packed, T) -> &mut Packed,
    ) -> &mut Packed {
        let items = items.into_iter();
        let begun = self.plain(&(items.len() as u32).to_le_bytes());
        items.fold(begun, add)
    }

    /// Adds names.
    pub fn names(&mut self, names: &[std::sync::Arc<str>]) -> &mut Packed {
        self.list(names, |to, name| to.text(name))
    }

    /// Adds a message of another member: the name of that member, the topic, and the payload.
    pub fn message(&mut self, from: &str, topic: &str, payload: &[u8]) -> &mut Packed {
        self.text(from).text(topic).bytes(payload)
    }

    /// Adds the record of a member.
    pub fn member(&mut self, member: &Member) -> &mut Packed {
        let profile = &member.profile;
        self.text(&format!("{:?}", profile.id)).text(&profile.name);
        self.number(profile.generation.0 as f64).number(member.incarnation.0 as f64);
        self.text(&profile.address.to_string()).byte(member.liveness as u8);
        self.list(&profile.tags, |to, (key, value)| to.text(key).text(value))
    }

    /// Adds the key, value and version of an entry.
    pub fn entry(&mut self, entry: &Entry) -> &mut Packed {
        self.bytes(&entry.key).bytes(&entry.value).text(&entry.version.to_string())
    }

    /// Adds a change of the replica.
    pub fn change(&mut self, change: &Change) -> &mut Packed {
        self.number(change.number as f64).byte(change.kind as u8).entry(&change.entry);
        self.flag(change.origin.is_some()).text(change.origin.as_deref().unwrap_or_default())
    }

    /// Adds the health of a member and its problems.
    pub fn health(&mut self, health: &hearsay_runtime::Health) -> &mut Packed {
        self.flag(health.live).flag(health.joined).list(&health.findings, |to, finding| {
            to.text(finding.code).flag(finding.own);
            for text in [&finding.member, &finding.address, &finding.detail] {
                to.text(text.as_deref().unwrap_or_default());
            }
            to.list(&finding.facts, |to, (name, value)| to.text(name).number(*value))
        })
    }

    /// Adds what the heal of a partition has moved.
    pub fn healed(&mut self, healed: &Healed) -> &mut Packed {
        self.number(healed.keys_received as f64).number(healed.keys_sent as f64);
        self.number(healed.bytes as f64).number(healed.duration_ms as f64).names(&healed.members)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn millis_takes_what_javascript_may_give() {
        assert_eq!(millis(1.5), Duration::from_micros(1500));
        assert_eq!(millis(-1.0), Duration::ZERO);
        assert_eq!(millis(f64::NAN), Duration::ZERO);
    }
}
