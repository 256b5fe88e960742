//! Lends the memory of Python objects to operations that run without the GIL.
//!
//! The stable ABI names the buffer protocol only from Python 3.11 on, so PyO3 hides it from a build for 3.10. That
//! version has the same functions and the same structure, and will not change any more. They are declared here.
#![allow(unsafe_code, reason = "the buffer protocol of CPython")]

use std::ffi::{c_char, c_int, c_void};
use std::mem::MaybeUninit;
use std::ptr::NonNull;

use pyo3::exceptions::PyTypeError;
use pyo3::ffi::{self, Py_ssize_t, PyObject};
use pyo3::prelude::*;
use pyo3::types::{PyBytes, PyMemoryView};

/// Size of a huge page on x86-64, and on Arm with pages of 4 KiB.
const HUGE_PAGE: usize = 2 << 20;
/// The flag `PyBUF_C_CONTIGUOUS`.
const C_CONTIGUOUS: c_int = 0x38;

/// CPython's `Py_buffer`.
#[repr(C)]
pub(crate) struct RawBuffer {
    buf: *mut c_void,
    obj: *mut PyObject,
    len: Py_ssize_t,
    itemsize: Py_ssize_t,
    readonly: c_int,
    ndim: c_int,
    format: *mut c_char,
    shape: *mut Py_ssize_t,
    strides: *mut Py_ssize_t,
    suboffsets: *mut Py_ssize_t,
    internal: *mut c_void,
}

unsafe extern "C" {
    fn PyObject_GetBuffer(object: *mut PyObject, view: *mut RawBuffer, flags: c_int) -> c_int;
    fn PyBuffer_Release(view: *mut RawBuffer);
}

/// The contiguous memory of a Python object, which can neither be freed nor resized while this value exists.
///
/// Other Python threads can still write to it, as they can while `os.readv` runs. They then get mixed bytes, but no
/// length or address depends on the content.
#[derive(Debug)]
pub(crate) struct Source {
    /// A `memoryview` that nobody else has, or a new `bytes`. Unlike a `Py_buffer`, it can be dropped without the GIL.
    keeper: Py<PyAny>,
    start: NonNull<u8>,
    len: usize,
    is_writable: bool,
}

// SAFETY: `keeper` keeps the memory valid for any thread.
unsafe impl Send for Source {}
// SAFETY: a shared reference only reads.
unsafe impl Sync for Source {}

impl Source {
    /// Borrows the memory of any object with the buffer protocol.
    pub(crate) fn borrow(object: &Bound<'_, PyAny>) -> PyResult<Self> {
        let keeper = PyMemoryView::from(object)?.into_any();
        let mut view = MaybeUninit::<RawBuffer>::uninit();
        // SAFETY: this thread has the GIL. After success the view is initialised, and is released once. The memory
        // outlives it, because the memoryview has a view of its own.
        let (start, len, readonly) = unsafe {
            if PyObject_GetBuffer(keeper.as_ptr(), view.as_mut_ptr(), C_CONTIGUOUS) != 0 {
                return Err(PyErr::fetch(object.py()));
            }
            let RawBuffer {
                buf, len, readonly, ..
            } = *view.as_ptr();
            PyBuffer_Release(view.as_mut_ptr());
            (buf, len, readonly)
        };
        Ok(Self {
            keeper: keeper.unbind(),
            start: NonNull::new(start.cast()).unwrap_or(NonNull::dangling()),
            len: len.unsigned_abs(),
            is_writable: readonly == 0,
        })
    }
}

impl AsRef<[u8]> for Source {
    fn as_ref(&self) -> &[u8] {
        // SAFETY: `keeper` keeps these bytes.
        unsafe { std::slice::from_raw_parts(self.start.as_ptr(), self.len) }
    }
}

/// Memory of a Python object that a read fills.
#[derive(Debug)]
pub(crate) struct Target(Source);

impl Target {
    /// Borrows the memory of any writable object with the buffer protocol.
    pub(crate) fn borrow(object: &Bound<'_, PyAny>) -> PyResult<Self> {
        let source = Source::borrow(object)?;
        if !source.is_writable {
            let why = "the buffer is read-only; pass a bytearray, or a writable array or tensor";
            return Err(PyTypeError::new_err(why));
        }
        Ok(Self(source))
    }

    /// Allocates a `bytes` object that no Python code can see before [`into_object`](Self::into_object).
    pub(crate) fn new_bytes(py: Python<'_>, len: u64) -> PyResult<Self> {
        // `bytes(n)` uses calloc. That clears a short object, and leaves the pages of a long one untouched.
        let keeper = py.get_type::<PyBytes>().call1((len,))?;
        // SAFETY: this thread has the GIL, and the object is a `bytes`.
        let start = unsafe { ffi::PyBytes_AsString(keeper.as_ptr()) };
        let mut target = Self(Source {
            start: NonNull::new(start.cast()).ok_or_else(|| PyErr::fetch(py))?,
            keeper: keeper.unbind(),
            len: len as usize,
            is_writable: true,
        });
        target.use_huge_pages();
        Ok(target)
    }

    pub(crate) const fn len(&self) -> usize {
        self.0.len
    }

    pub(crate) const fn bytes_mut(&mut self) -> &mut [u8] {
        // SAFETY: `keeper` keeps these bytes, and both constructors have made sure that they may be written.
        unsafe { std::slice::from_raw_parts_mut(self.0.start.as_ptr(), self.0.len) }
    }

    /// Returns the object of [`new_bytes`](Self::new_bytes).
    pub(crate) fn into_object(self) -> Py<PyAny> {
        self.0.keeper
    }

    /// Asks the kernel for huge pages. Filling fresh memory takes one page fault for each page, which costs more than
    /// the copy if the pages are small.
    fn use_huge_pages(&mut self) {
        let bytes = self.bytes_mut();
        let skipped = bytes.as_ptr().align_offset(HUGE_PAGE).min(bytes.len());
        let aligned = &mut bytes[skipped..];
        let len = aligned.len() / HUGE_PAGE * HUGE_PAGE;
        if len > 0 {
            // SAFETY: the range lies within the buffer, and this advice does not change its content.
            unsafe { libc::madvise(aligned.as_mut_ptr().cast(), len, libc::MADV_HUGEPAGE) };
        }
    }
}

/// Asks the kernel for huge pages for a buffer that was just allocated.
#[pyfunction]
pub(crate) fn use_huge_pages(buffer: &Bound<'_, PyAny>) -> PyResult<()> {
    Target::borrow(buffer).map(|mut target| target.use_huge_pages())
}
