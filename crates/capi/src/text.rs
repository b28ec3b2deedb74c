//! The strings and bytes that cross the interface.

use std::ffi::{CStr, OsStr, c_char};
use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;
use std::{ptr, slice};

use muster_frontend::queue::CallError;
use muster_proto::os_text;

use crate::boundary::present;

/// A `const char *` of the caller: NULL, or a string that lasts for the call. Only C makes one.
#[repr(transparent)]
pub struct Text(*const c_char);

/// A `char *` from `malloc`, or NULL. C may free or replace it.
#[derive(Default)]
#[repr(transparent)]
pub struct OwnedText(*mut c_char);

impl Text {
    pub fn bytes(&self) -> Option<&[u8]> {
        // SAFETY: C has passed a string that lasts for the call.
        (!self.0.is_null()).then(|| unsafe { CStr::from_ptr(self.0) }.to_bytes())
    }

    /// Returns the text, or `None` for NULL. Invalid UTF-8 reaches the task unchanged.
    pub fn optional(&self) -> Option<String> {
        self.bytes()
            .map(|bytes| os_text::encode(bytes).into_owned())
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
    /// Copies bytes, and adds a NUL.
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
        // SAFETY: the allocator of this library is `malloc`.
        unsafe { libc::free(std::mem::replace(&mut self.0, ptr::null_mut()).cast()) };
    }
}

// SAFETY: it owns its bytes.
unsafe impl Send for OwnedText {}

/// Borrows a C array as a slice.
///
/// # Safety
/// `first` is NULL, or points to `count` elements that last for `'a`.
pub unsafe fn array<'a, T>(first: *const T, count: usize) -> Result<&'a [T], CallError> {
    if count == 0 {
        return Ok(&[]);
    }
    // SAFETY: the caller's promise.
    present((!first.is_null()).then(|| unsafe { slice::from_raw_parts(first, count) }))
}
