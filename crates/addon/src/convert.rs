//! Converts between JavaScript's types and the runtime's.

use std::time::Duration;

use hearsay_proto::CallError;
use hearsay_proto::config::{Config, Setting};
use hearsay_proto::entry::Entry;
use hearsay_proto::member::{Member, Tags};
use hearsay_proto::output::{Change, Healed};
use hearsay_proto::phi::Model;
use hearsay_runtime::{Error, Options, StorageFailure};
use napi::Env;
use napi::bindgen_prelude::{BufferSlice, ToNapiValue, Uint8Array, sys};
use napi_derive::napi;

/// An error to throw in JavaScript. `ts/common/errors.ts` lists the codes.
pub type JsError = napi::Error<&'static str>;

/// Converts a runtime error to a JavaScript error.
pub fn js_error(error: impl Into<Error>) -> JsError {
    let error = error.into();
    JsError::new(error.code(), error.to_string())
}

/// Converts the error of a call to the member `name` into a JavaScript error that names the member.
pub fn member_error(name: &str, error: impl Into<Error>) -> JsError {
    let error = error.into();
    let text = match &error {
        Error::Call(CallError::UnknownMember) => {
            format!("no member is called '{name}'; members() lists those that are")
        }
        Error::Call(CallError::Gone(how)) => format!("{name} {how}"),
        _ => return js_error(error),
    };
    JsError::new(error.code(), text)
}

/// Options of `Cluster.start`, checked by `ts/options/check.ts`.
#[napi(object, object_to_js = false)]
pub struct StartOptions {
    /// Name of the member.
    pub name: String,
    /// The cluster label, which keeps separate clusters from merging.
    pub cluster: String,
    /// `host:port` on which the member listens.
    pub bind: String,
    /// The address that peers use to reach the member: `host:port`, an interface name or a network.
    pub advertise: Option<String>,
    /// `host:port` of each seed.
    pub seeds: Vec<String>,
    /// Whether the seeds come from a user callback, and are passed to `join` later.
    pub seeds_follow: Option<bool>,
    /// The tags, as alternating keys and values.
    pub tags: Vec<String>,
    /// Cluster keys of 32 bytes each.
    pub keys: Vec<Uint8Array>,
    /// Set of defaults: `local`, `lan` or `wan`.
    pub profile: String,
    /// The options declared in `hearsay_proto::config`, as alternating names and values. Omitted ones use the
    /// profile's default.
    pub settings: Vec<String>,
    /// Whether JavaScript reads message streams itself and passes the bytes to `received`.
    pub reads_streams: Option<bool>,
    /// Whether locks outlast long stalls of the process. Only for hearsay's own tests.
    pub extends_leases: Option<bool>,
    /// `storage.path`: the absolute path of the storage directory.
    pub storage_path: Option<String>,
}

/// Options of a stand-alone phi detector, checked by `ts/tools/phi.ts`. Durations are in ms.
#[napi(object, object_to_js = false)]
pub struct PhiSettings {
    /// Assumed distribution of heartbeat intervals: `normal`, `exponential` or `pekko`.
    pub model: Option<String>,
    /// Phi at which the monitored process counts as unavailable.
    pub threshold: Option<f64>,
    /// Number of recent heartbeat intervals to sample.
    pub window_size: Option<u32>,
    /// Lower bound for the standard deviation of the intervals.
    pub min_std_dev_ms: Option<f64>,
    /// Pause that is tolerated in addition to the mean interval.
    pub acceptable_pause_ms: Option<f64>,
    /// Initial estimate of the interval, used after the first heartbeat.
    pub first_heartbeat_estimate_ms: Option<f64>,
}

/// Parses the name of a phi model.
pub fn model(name: &str) -> Result<Model, JsError> {
    Model::read(name).ok_or_else(|| JsError::new("ERR_HEARSAY_OPTION", format!("no model is named {name}")))
}

/// Builds tags from alternating keys and values.
pub fn tags(flat: Vec<String>) -> Tags {
    let mut flat = flat.into_iter();
    let mut tags = Tags::new();
    while let (Some(key), Some(value)) = (flat.next(), flat.next()) {
        tags.insert(key, value);
    }
    tags
}

/// Converts cluster keys to fixed-size arrays.
///
/// # Errors
/// If a key is not 32 bytes long.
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
    /// If the profile or an option is unknown or invalid, or a key is not 32 bytes long.
    pub fn into_options(self) -> Result<Options, JsError> {
        let mut config = match self.profile.as_str() {
            "local" => Config::local(),
            "wan" => Config::wan(),
            "lan" => Config::lan(),
            other => return Err(JsError::new("ERR_HEARSAY_OPTION", format!("no profile is named {other}"))),
        };
        config.label = self.cluster;
        for [name, value] in self.settings.as_chunks().0 {
            config.set(name, value).map_err(|error| js_error(CallError::Config(error)))?;
        }
        if self.extends_leases.unwrap_or(false) {
            config.extend_leases();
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

/// A buffer of little-endian records for JavaScript. Strings, byte strings and lists have a u32 length
/// prefix, and numbers are f64. The appending methods can be chained.
#[derive(Default)]
pub struct Packed(pub Vec<u8>);

impl Packed {
    /// Appends a record: a u32 length, a kind byte, and the fields that `body` appends.
    pub fn record(&mut self, kind: u8, body: impl FnOnce(&mut Packed) -> &mut Packed) {
        let at = self.0.len();
        body(self.plain(&[0, 0, 0, 0, kind]));
        let length = (self.0.len() - at - 4) as u32;
        if let Some(head) = self.0.get_mut(at..at + 4) {
            head.copy_from_slice(&length.to_le_bytes());
        }
    }

    /// Length of the record at offset `at`, including its length prefix.
    pub fn record_at(&self, at: usize) -> Option<usize> {
        let head: [u8; 4] = self.0.get(at..at + 4)?.try_into().ok()?;
        Some(u32::from_le_bytes(head) as usize + 4)
    }

    /// Kind of the record at offset `at`.
    pub fn kind_at(&self, at: usize) -> Option<u8> {
        self.0.get(at + 4).copied()
    }

    /// Adds bytes without a length prefix.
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

    /// Adds a list, calling `add` for each item.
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

    /// Adds a message: its sender's name, topic and payload.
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
            to.text(finding.reason.unwrap_or_default());
            to.list(&finding.facts, |to, (name, value)| to.text(name).number(*value))
        })
    }

    /// Adds the error of a failed start.
    pub fn start_error(&mut self, error: &Error) -> &mut Packed {
        self.text(error.code()).text(&error.to_string()).text(error.option().unwrap_or_default());
        self.flag(matches!(error, Error::Storage { cause: StorageFailure::InUse, .. }))
    }

    /// Adds the statistics of a healed partition.
    pub fn healed(&mut self, healed: &Healed) -> &mut Packed {
        self.number(healed.keys_received as f64).number(healed.keys_sent as f64);
        self.number(healed.bytes as f64).number(healed.duration_ms as f64).names(&healed.members)
    }
}

/// Bytes that are copied into a JavaScript-owned buffer, which the garbage collector can free immediately. An
/// external buffer is freed only in a later turn of the event loop, so a loop over large values would keep
/// them all in memory.
pub struct Copied<T>(pub T);

impl<T: AsRef<[u8]>> ToNapiValue for Copied<T> {
    unsafe fn to_napi_value(env: sys::napi_env, value: Copied<T>) -> napi::Result<sys::napi_value> {
        let copy = BufferSlice::copy_from(&Env::from_raw(env), value.0.as_ref())?;
        // SAFETY: the caller guarantees that `env` belongs to the current call.
        unsafe { ToNapiValue::to_napi_value(env, &copy) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn millis_accepts_fractions_and_maps_invalid_numbers_to_zero() {
        assert_eq!(millis(1.5), Duration::from_micros(1500));
        assert_eq!(millis(-1.0), Duration::ZERO);
        assert_eq!(millis(f64::NAN), Duration::ZERO);
    }
}
