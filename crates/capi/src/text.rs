//! Wrappers for the strings and arrays that are passed between C and Rust.

use std::ffi::{CStr, OsStr, c_char};
use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;
use std::{ptr, slice};

use muster_proto::os_text;
use muster_session::queue::CallError;

use crate::boundary::present;

/// A borrowed `const char *` argument: NULL, or a string that stays valid during the call.
#[repr(transparent)]
pub struct Text(*const c_char);

/// A `char *` from `malloc`, or NULL. C may free or replace it.
#[derive(Default)]
#[repr(transparent)]
pub struct OwnedText(*mut c_char);

impl Text {
    pub fn bytes(&self) -> Option<&[u8]> {
        // SAFETY: the C caller passed a NUL-terminated string that stays valid during the call.
        (!self.0.is_null()).then(|| unsafe { CStr::from_ptr(self.0) }.to_bytes())
    }

    /// Returns the text, or `None` for NULL. Invalid UTF-8 reaches the task unchanged.
    pub fn optional(&self) -> Option<String> {
        self.bytes().map(|bytes| os_text::encode(bytes).into_owned())
    }

    pub fn required(&self) -> Result<String, CallError> {
        present(self.optional())
    }

    pub fn path(&self) -> Result<PathBuf, CallError> {
        Ok(OsStr::from_bytes(present(self.bytes())?).into())
    }

    pub fn copy(&self) -> OwnedText {
        self.bytes().map(OwnedText::new).unwrap_or_default()
    }
}

impl OwnedText {
    /// Copies `bytes` and appends a NUL.
    pub fn new(bytes: impl AsRef<[u8]>) -> OwnedText {
        let copy = [bytes.as_ref(), &[0]].concat().into_boxed_slice();
        OwnedText(Box::into_raw(copy).cast())
    }

    pub fn optional(&self) -> Option<String> {
        Text(self.0).optional()
    }

    pub fn as_ptr(&self) -> *const c_char {
        self.0
    }
}

impl Clone for OwnedText {
    fn clone(&self) -> OwnedText {
        Text(self.0).copy()
    }
}

impl Drop for OwnedText {
    fn drop(&mut self) {
        // SAFETY: this library allocates with `malloc`, so `free` is the matching call.
        unsafe { libc::free(std::mem::replace(&mut self.0, ptr::null_mut()).cast()) };
    }
}

// SAFETY: an `OwnedText` is the only owner of its bytes.
unsafe impl Send for OwnedText {}

/// Borrows a C array as a slice.
///
/// # Safety
/// `first` must be NULL, or point to `count` elements that stay valid for `'a`.
pub unsafe fn array<'a, T>(first: *const T, count: usize) -> Result<&'a [T], CallError> {
    if count == 0 {
        return Ok(&[]);
    }
    // SAFETY: `first` is not NULL, and the caller guarantees the length and lifetime.
    present((!first.is_null()).then(|| unsafe { slice::from_raw_parts(first, count) }))
}
