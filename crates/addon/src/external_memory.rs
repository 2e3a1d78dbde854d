//! Reports an object's native memory to the JavaScript engine. The garbage collector otherwise sees only a small
//! wrapper, and has no reason to run while unreachable objects hold gigabytes.

use napi::Env;

/// The bytes that were reported for one object.
#[derive(Default)]
pub struct ExternalMemory(usize);

impl ExternalMemory {
    /// Reports the object's size once it has doubled or halved. V8 collects the whole heap after each 64 MB of
    /// reported growth, so smaller steps would make a large object cost many useless collections.
    pub fn report(&mut self, env: &Env, bytes: usize) {
        if bytes.abs_diff(self.0) > bytes.min(self.0)
            && env.adjust_external_memory(bytes as i64 - self.0 as i64).is_ok()
        {
            self.0 = bytes;
        }
    }
}

/// Implements the finalizer of classes that have an [`ExternalMemory`] in the field `memory`.
macro_rules! release_on_finalize {
    ($($class:ty),+) => {$(
        impl napi::bindgen_prelude::ObjectFinalize for $class {
            fn finalize(mut self, env: napi::Env) -> napi::Result<()> {
                self.memory.report(&env, 0);
                Ok(())
            }
        }
    )+};
}
pub(crate) use release_on_finalize;
