//! The native part of the Python package `millpond`: the client library behind the module `millpond._native`.
//! This package is a part of Millpond's own programs, and is not meant for others.
//!
//! Every operation returns a `Call`, which Python waits for, starts in the background, or awaits. The
//! client's threads never take the GIL. So they cannot deadlock with a fork, and outlive the interpreter without harm.
//!
//! | module | holds |
//! |---|---|
//! | `process`, `fork` | the runtime of this process; what happens to it at a fork |
//! | `call`, `completions` | one operation; the news of finished ones, for asyncio |
//! | `error`, `log` | exceptions; log lines for Python's `logging` |
//! | `settings`, `url`, `connections` | from options and a URL to a client of the right cluster or store |
//! | `identity`, `memory` | what the clients of a process share: a certificate for each cluster; the memory limit |
//! | `location` | one path at such a client |
//! | `client` | the operations on URLs |
//! | `reader`, `writer`, `file_list`, `patterns` | open files; the files of a dataset, and patterns for them |
//! | `saves` | which of two saves of one file stays |
//! | `buffer`, `memory_view` | Python's memory in Rust; Rust's memory in Python |

mod buffer;
mod call;
mod client;
mod completions;
mod connections;
mod error;
mod file_list;
mod fork;
mod identity;
mod location;
mod log;
mod memory;
mod memory_view;
mod patterns;
mod process;
mod reader;
mod saves;
mod settings;
mod url;
mod writer;

use pyo3::prelude::*;

/// The client library of Millpond. Programs use it through the package `millpond`.
#[pymodule(gil_used = true)]
mod _native {
    use pyo3::prelude::*;

    #[pymodule_export]
    use crate::{
        buffer::use_huge_pages, call::Call, client::Client, completions::Completions,
        connections::disconnect, connections::stats, file_list::FileList, location::Entry,
        log::start_logging, patterns::expand_braces, patterns::is_pattern, patterns::match_paths,
        reader::Reader, settings::parse_size, writer::Writer,
    };

    #[pymodule_init]
    fn init(module: &Bound<'_, PyModule>) -> PyResult<()> {
        crate::fork::register_handlers()?;
        module.add("VERSION", env!("CARGO_PKG_VERSION"))
    }
}
