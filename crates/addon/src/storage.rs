//! Maintenance of storage directories that no member is using.

use napi_derive::napi;

use crate::convert::{JsError, js_error};

/// Converts the stores under `path` to format 1, and returns their files. Blocks.
#[napi]
#[cfg_attr(test, allow(dead_code, reason = "a test build registers no exports"))]
pub fn downgrade_storage(path: String) -> Result<Vec<String>, JsError> {
    let files = hearsay_runtime::downgrade_storage(path.as_ref()).map_err(js_error)?;
    Ok(files.iter().map(|file| file.display().to_string()).collect())
}
