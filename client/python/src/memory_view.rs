//! Gives Python a `memoryview` of mapped blocks, without a copy.
//!
//! A view needs an owner with the buffer protocol. PyO3 has none in a build for Python 3.10 (see [`crate::buffer`]), so
//! the owner's type is made by hand.
#![allow(unsafe_code, reason = "a type with the buffer protocol of CPython")]

use std::ffi::{c_int, c_void};
use std::ptr;

use millpond_client::BlockMapping;
use pyo3::ffi::{self, Py_ssize_t, PyObject};
use pyo3::prelude::*;
use pyo3::sync::PyOnceLock;
use pyo3::types::PyMemoryView;

use crate::buffer::RawBuffer;

/// The slot `Py_bf_getbuffer`.
const GET_BUFFER: c_int = 1;

unsafe extern "C" {
    fn PyBuffer_FillInfo(
        view: *mut RawBuffer,
        owner: *mut PyObject,
        start: *mut c_void,
        len: Py_ssize_t,
        readonly: c_int,
        flags: c_int,
    ) -> c_int;
}

/// Blocks that become a `memoryview` in Python. They are unmapped with the last view of them.
#[derive(Debug)]
pub(crate) struct MappedBlocks {
    pub(crate) mapping: BlockMapping,
    /// True for a view that can be written. The changes stay in this process.
    pub(crate) is_writable: bool,
}

/// The layout of an owner.
#[repr(C)]
struct Owner {
    head: PyObject,
    blocks: MappedBlocks,
    /// The bytes of `blocks`. They do not move with it.
    bytes: *mut [u8],
}

impl<'py> IntoPyObject<'py> for MappedBlocks {
    type Target = PyMemoryView;
    type Output = Bound<'py, PyMemoryView>;
    type Error = PyErr;

    fn into_pyobject(mut self, py: Python<'py>) -> PyResult<Self::Output> {
        static OWNER_TYPE: PyOnceLock<Py<PyAny>> = PyOnceLock::new();
        let owner_type = OWNER_TYPE.get_or_try_init(py, || make_owner_type(py))?;
        let bytes = match self.is_writable {
            true => ptr::from_mut(self.mapping.make_writable()?),
            false => ptr::from_ref(self.mapping.as_ref()).cast_mut(),
        };
        // SAFETY: the type's instances have the size of `Owner`. The fields are written before other code sees them.
        let owner = unsafe {
            let owner = Bound::from_owned_ptr_or_err(
                py,
                ffi::PyType_GenericAlloc(owner_type.as_ptr().cast(), 0),
            )?;
            let fields = owner.as_ptr().cast::<Owner>();
            (&raw mut (*fields).blocks).write(self);
            (&raw mut (*fields).bytes).write(bytes);
            owner
        };
        PyMemoryView::from(&owner)
    }
}

fn make_owner_type(py: Python<'_>) -> PyResult<Py<PyAny>> {
    let slot = |slot, pfunc| ffi::PyType_Slot { slot, pfunc };
    let mut slots = [
        slot(GET_BUFFER, get_buffer as *mut c_void),
        slot(ffi::Py_tp_dealloc, deallocate as *mut c_void),
        slot(0, ptr::null_mut()),
    ];
    let mut spec = ffi::PyType_Spec {
        name: c"millpond.CachedBlocks".as_ptr(),
        basicsize: size_of::<Owner>() as c_int,
        itemsize: 0,
        // An instance that Python had made would lack its bytes.
        flags: (ffi::Py_TPFLAGS_DISALLOW_INSTANTIATION | ffi::Py_TPFLAGS_IMMUTABLETYPE) as _,
        slots: slots.as_mut_ptr(),
    };
    // SAFETY: the slots have the signatures that CPython expects and end with 0. The name is static.
    unsafe { Bound::from_owned_ptr_or_err(py, ffi::PyType_FromSpec(&raw mut spec)) }
        .map(Bound::unbind)
}

unsafe extern "C" fn get_buffer(owner: *mut PyObject, view: *mut RawBuffer, flags: c_int) -> c_int {
    // SAFETY: CPython calls this with an instance. The view gets a reference to it, and may write only if the pages allow.
    unsafe {
        let fields = owner.cast::<Owner>();
        let (bytes, readonly) = ((*fields).bytes, !(*fields).blocks.is_writable);
        PyBuffer_FillInfo(
            view,
            owner,
            bytes.cast(),
            bytes.len().cast_signed(),
            readonly.into(),
            flags,
        )
    }
}

unsafe extern "C" fn deallocate(owner: *mut PyObject) {
    // SAFETY: CPython calls this once, with an instance that nothing refers to. Instances hold a reference to their type.
    unsafe {
        let owner_type = ffi::Py_TYPE(owner);
        ptr::drop_in_place(&raw mut (*owner.cast::<Owner>()).blocks);
        ffi::PyObject_Free(owner.cast());
        ffi::Py_DECREF(owner_type.cast());
    }
}
