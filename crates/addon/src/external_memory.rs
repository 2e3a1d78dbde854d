//! Reports an object's native memory to the JavaScript engine. The garbage collector otherwise sees only a small
//! wrapper, and has no reason to run while unreachable objects hold gigabytes.

use napi::Env;

/// The bytes that were reported for one object.
#[derive(Default)]
pub struct ExternalMemory(usize);

impl ExternalMemory {
    /// Reports the object's current size. Skips changes of up to a sixteenth, so that most writes cost no call.
    pub fn report(&mut self, env: &Env, bytes: usize) {
        if bytes.abs_diff(self.0) > self.0 / 16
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
