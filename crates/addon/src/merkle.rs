//! The stand-alone Merkle map, and its comparison with a map in another process.

use std::cell::RefCell;
use std::rc::Rc;

use hearsay_proto::merkle::{Comparison, MerkleMap, MessageError};
use hearsay_proto::wire::DecodeError;
use napi::Env;
use napi::bindgen_prelude::ObjectFinalize;
use napi_derive::napi;

use crate::convert::{Copied, JsError};
use crate::external_memory::ExternalMemory;
use crate::registry::Registry;
use crate::text::Text;

thread_local! {
    /// The trees of this thread. A tree stays here until its JavaScript object is collected.
    static TREES: RefCell<Registry<Rc<RefCell<Tree>>>> = const { RefCell::new(Registry::new()) };
}

#[derive(Default)]
struct Tree {
    map: MerkleMap,
    memory: ExternalMemory,
}

fn find(id: u32) -> Result<Rc<RefCell<Tree>>, JsError> {
    let tree = TREES.with_borrow(|trees| trees.get(id).cloned());
    tree.ok_or_else(|| JsError::new("ERR_HEARSAY_INTERNAL", format!("no MerkleTree has the ID {id}")))
}

fn read<R>(id: u32, read: impl FnOnce(&MerkleMap) -> R) -> Result<R, JsError> {
    Ok(read(&find(id)?.borrow().map))
}

fn write<R>(env: &Env, id: u32, change: impl FnOnce(&mut MerkleMap) -> R) -> Result<R, JsError> {
    let tree = find(id)?;
    let Tree { map, memory } = &mut *tree.borrow_mut();
    let result = change(map);
    memory.report(env, map.heap_bytes());
    Ok(result)
}

/// A map with a Merkle root. Its frequent calls are static and take its `id`, which is valid while the object
/// is reachable.
#[napi(custom_finalize)]
pub struct NativeMerkle {
    id: u32,
    tree: Rc<RefCell<Tree>>,
}

impl ObjectFinalize for NativeMerkle {
    fn finalize(self, env: Env) -> napi::Result<()> {
        // The registry is gone if the thread is exiting.
        let _ = TREES.try_with(|trees| trees.borrow_mut().remove(self.id));
        self.tree.borrow_mut().memory.report(&env, 0);
        Ok(())
    }
}

#[napi]
impl NativeMerkle {
    /// An empty map.
    #[napi(factory)]
    pub fn create() -> NativeMerkle {
        let tree = Rc::default();
        NativeMerkle { id: TREES.with_borrow_mut(|trees| trees.insert(Rc::clone(&tree))), tree }
    }

    /// The first argument of the static calls.
    #[napi(getter)]
    pub fn id(&self) -> u32 {
        self.id
    }

    /// Sets a key to a string, encoded as UTF-8. Returns false if the value is unchanged.
    #[napi(configurable)]
    pub fn set_text(
        env: &Env,
        id: u32,
        #[napi(ts_arg_type = "string")] key: Text<128>,
        #[napi(ts_arg_type = "string")] value: Text<256>,
    ) -> Result<bool, JsError> {
        write(env, id, |map| map.set(key.as_bytes(), value.as_bytes()))
    }

    /// Sets a key to bytes. Returns false if the value is unchanged.
    #[napi(configurable)]
    pub fn set_bytes(
        env: &Env,
        id: u32,
        #[napi(ts_arg_type = "string")] key: Text<128>,
        value: &[u8],
    ) -> Result<bool, JsError> {
        write(env, id, |map| map.set(key.as_bytes(), value))
    }

    /// Removes a key. Returns false if it was absent.
    #[napi(configurable)]
    pub fn delete(
        env: &Env,
        id: u32,
        #[napi(ts_arg_type = "string")] key: Text<128>,
    ) -> Result<bool, JsError> {
        write(env, id, |map| map.delete(key.as_bytes()))
    }

    /// Whether the map has the key.
    #[napi(configurable)]
    pub fn has(_env: &Env, id: u32, #[napi(ts_arg_type = "string")] key: Text<128>) -> Result<bool, JsError> {
        read(id, |map| map.contains(key.as_bytes()))
    }

    /// Number of keys.
    #[napi(configurable)]
    pub fn size(_env: &Env, id: u32) -> Result<f64, JsError> {
        read(id, |map| map.len() as f64)
    }

    /// The Merkle root, 64 hex digits.
    #[napi(configurable)]
    pub fn root(_env: &Env, id: u32) -> Result<String, JsError> {
        read(id, |map| hex::encode(map.root()))
    }

    /// Removes all keys.
    #[napi]
    pub fn clear(&self, env: &Env) -> Result<(), JsError> {
        write(env, self.id, MerkleMap::clear)
    }

    /// Returns the keys that differ between the two maps or exist in only one, in key order.
    #[napi]
    pub fn diff(&self, other: &NativeMerkle) -> Vec<String> {
        let keys = self.tree.borrow().map.diff(&other.tree.borrow().map).keys;
        keys.into_iter().map(|key| String::from_utf8_lossy(&key).into_owned()).collect()
    }

    /// Answers a question from the comparison of another map, and hashes about `work` entries at most.
    #[napi(ts_return_type = "Buffer")]
    pub fn answer(&self, question: &[u8], work: u32) -> Result<Copied<Vec<u8>>, JsError> {
        let answer = self.tree.borrow().map.answer(question, work as usize);
        answer.map(Copied).map_err(|error| malformed("question", error))
    }
}

fn malformed(message: &str, error: MessageError) -> JsError {
    let cause = match error {
        MessageError::Checksum => "wrong checksum".to_owned(),
        MessageError::Format(error) => error.to_string(),
    };
    let advice = "pass each question of diffRemote() to answer(), and return its bytes unchanged";
    JsError::new("ERR_HEARSAY_CODEC", format!("cannot decode the MerkleTree {message} ({cause}); {advice}"))
}

/// A comparison of a local map with a map in another process.
#[napi]
pub struct NativeMerkleComparison {
    inner: Comparison,
}

#[napi]
impl NativeMerkleComparison {
    /// Starts a comparison at the root of the local map.
    #[napi(factory)]
    pub fn create() -> NativeMerkleComparison {
        NativeMerkleComparison { inner: Comparison::default() }
    }

    /// Works for about as long as hashing `work` entries takes. Call it until it returns true, before each question.
    #[napi]
    pub fn prepare(&mut self, map: &NativeMerkle, work: u32) -> bool {
        self.inner.prepare(&map.tree.borrow().map, work as usize)
    }

    /// The question for the other map, or null if the comparison has finished.
    #[napi(ts_return_type = "Buffer | null")]
    pub fn question(&self) -> Option<Copied<Vec<u8>>> {
        self.inner.question().map(Copied)
    }

    /// Applies the answer to the current question.
    #[napi]
    pub fn handle_answer(&mut self, answer: &[u8]) -> Result<(), JsError> {
        self.inner.handle_answer(answer).map_err(|error| malformed("answer", error))
    }

    /// Takes the next differing keys in key order, or none after the last. `work` is as in `prepare`.
    #[napi]
    pub fn take_keys(&mut self, work: u32) -> Result<Vec<String>, JsError> {
        let keys = self.inner.take_keys(work as usize).into_iter().map(String::from_utf8);
        keys.collect::<Result<_, _>>().map_err(|_| malformed("answer", DecodeError::Utf8.into()))
    }

    /// Frees the comparison's memory.
    #[napi]
    pub fn close(&mut self) {
        self.inner = Comparison::default();
    }
}
