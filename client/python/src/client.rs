//! The operations on URLs.

mod listing;
mod removal;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use millpond_client::{AttributeChange, Attributes, RenameMode};
use pyo3::prelude::*;
use pyo3::types::PyBytes;

use crate::buffer::Source;
use crate::call::{Call, GiveUp};
use crate::error::{AtUrl as _, Failure};
use crate::file_list::FileList;
use crate::fork::current_process;
use crate::location::{Entry, Location};
use crate::reader::Reader;
use crate::settings::Settings;
use crate::url;
use crate::writer::{self, Writer};

/// A set of options. It holds no connection, so it stays usable after a fork.
#[pyclass(frozen, module = "millpond._native")]
#[derive(Debug)]
pub(crate) struct Client {
    pub(crate) settings: Arc<Settings>,
}

impl Client {
    /// Returns the call of `operation` on the location of `url`.
    fn at<T, F>(
        &self,
        py: Python<'_>,
        url: String,
        give_up: GiveUp,
        operation: impl FnOnce(Location) -> F + Send + 'static,
    ) -> PyResult<Call>
    where
        T: for<'py> IntoPyObject<'py> + Send + 'static,
        F: Future<Output = Result<T, Failure>> + Send,
    {
        let (process, settings) = (current_process(py)?, Arc::clone(&self.settings));
        let operation =
            async move { operation(Location::of(process, &settings, url).await?).await };
        Ok(Call::new(process, give_up, operation))
    }

    /// Returns the call of a change that replaces the file at `to` by that at `from`.
    fn between<F>(
        &self,
        py: Python<'_>,
        (from, to): (String, String),
        operation: impl FnOnce(Location, Location) -> F + Send + 'static,
    ) -> PyResult<Call>
    where
        F: Future<Output = Result<(), Failure>> + Send,
    {
        let (process, settings) = (current_process(py)?, Arc::clone(&self.settings));
        self.at(py, from, GiveUp::Finish, async move |from| {
            let to = Location::of(process, &settings, to).await?;
            let earlier = process.saves.of_file(&to);
            operation(from, to).await.map(|()| earlier.overtake())
        })
    }
}

#[pymethods]
impl Client {
    #[new]
    fn new(options: BTreeMap<String, String>, store: BTreeMap<String, String>) -> PyResult<Self> {
        let settings = Arc::new(Settings::parse(options, store)?);
        Ok(Self { settings })
    }

    /// Returns the attributes of a file or directory.
    fn stat(&self, py: Python<'_>, url: String) -> PyResult<Call> {
        self.at(py, url, GiveUp::Stop, async |mut at| {
            Ok(Entry::new(String::new(), &at.follow().await?))
        })
    }

    /// Returns the entries of a directory, or with `recursive` of its whole tree, sorted by name. For a file it returns
    /// one entry without a name.
    fn list(&self, py: Python<'_>, url: String, recursive: bool) -> PyResult<Call> {
        self.at(py, url, GiveUp::Stop, async move |at| {
            let mut entries = Vec::new();
            listing::visit(at, recursive, |name, attr, _| {
                entries.push(Entry::new(name, attr))
            })
            .await?;
            entries.sort_unstable_by(|a, b| a.name.cmp(&b.name));
            Ok(entries)
        })
    }

    /// Does the same as [`list`](Self::list) for files alone, and keeps their versions.
    fn find_files(&self, py: Python<'_>, url: String, recursive: bool) -> PyResult<Call> {
        let settings = Arc::clone(&self.settings);
        self.at(py, url, GiveUp::Stop, async move |at| {
            let mut files = FileList::empty(settings, at.url.clone());
            listing::visit(at, recursive, |name, attr, target| {
                files.push(&name, attr, target)
            })
            .await?;
            files.sort();
            Ok(files)
        })
    }

    /// Returns the files with these URLs, in this order.
    fn look_up_files(&self, py: Python<'_>, urls: Vec<String>) -> PyResult<Call> {
        let (process, settings) = (current_process(py)?, Arc::clone(&self.settings));
        Ok(Call::new(
            process,
            GiveUp::Stop,
            listing::look_up_files(process, settings, urls),
        ))
    }

    /// Opens the present version of a file for reading.
    fn open(&self, py: Python<'_>, url: String) -> PyResult<Call> {
        let (process, settings) = (current_process(py)?, Arc::clone(&self.settings));
        self.at(py, url, GiveUp::Stop, move |at| {
            Reader::open(process, settings, at)
        })
    }

    /// Opens a file for writing. `mode` is the first letter of a mode of Python's `open`. A log is also sent
    /// while it is open.
    fn open_for_writing(
        &self,
        py: Python<'_>,
        url: String,
        mode: char,
        is_log: bool,
    ) -> PyResult<Call> {
        let process = current_process(py)?;
        // Nothing reaches the store before the writer is closed, so the caller may give up at any time.
        self.at(py, url, GiveUp::Stop, move |at| {
            Writer::open(process, at, mode, is_log)
        })
    }

    /// Replaces the content of a file in one step. With `exclusive` the file must not exist.
    // Only `bytes`: the upload may outlast an interrupted caller, who could then change any other buffer.
    fn write(&self, url: String, data: &Bound<'_, PyBytes>, exclusive: bool) -> PyResult<Call> {
        let source = Source::borrow(data.as_any())?;
        let process = current_process(data.py())?;
        self.at(data.py(), url, GiveUp::Finish, move |at| {
            writer::write_whole(process, at, source, exclusive)
        })
    }

    /// Creates a directory; with `parents` also those above it.
    fn make_directory(
        &self,
        py: Python<'_>,
        url: String,
        parents: bool,
        exist_ok: bool,
    ) -> PyResult<Call> {
        self.at(py, url, GiveUp::Finish, async move |mut at| {
            match at.follow().await {
                Ok(attr) if attr.is_dir() && exist_ok => Ok(()),
                Ok(_) => Err(Failure::of_errno(libc::EEXIST, &at.url)),
                Err(failure) if failure.errno != libc::ENOENT => Err(failure),
                Err(_) if parents => at.make_directories(&at.path).await,
                Err(_) => at
                    .client
                    .mkdir(&at.path, &Attributes::default())
                    .await
                    .map(drop)
                    .at(&at.url),
            }
        })
    }

    /// Removes a file.
    fn remove(&self, py: Python<'_>, url: String) -> PyResult<Call> {
        self.at(py, url, GiveUp::Finish, async |at| {
            at.client.unlink(&at.path).await.at(&at.url)
        })
    }

    /// Removes an empty directory.
    fn remove_directory(&self, py: Python<'_>, url: String) -> PyResult<Call> {
        self.at(py, url, GiveUp::Finish, async |at| {
            at.client.rmdir(&at.path).await.at(&at.url)
        })
    }

    /// Gives a file the present time.
    fn touch(&self, py: Python<'_>, url: String) -> PyResult<Call> {
        self.at(py, url, GiveUp::Finish, async |at| {
            at.client.touch(&at.path).await.map(drop).at(&at.url)
        })
    }

    /// Sets the permissions of a file or directory, if its store keeps any.
    fn set_mode(&self, py: Python<'_>, url: String, mode: u32) -> PyResult<Call> {
        let change = AttributeChange {
            mode: Some(mode),
            ..AttributeChange::default()
        };
        self.at(py, url, GiveUp::Finish, async move |at| {
            // Programs that copy files set a mode on each. Only one that hides is worth a warning.
            let hides = mode & 0o044 != 0o044;
            let changed = match hides || at.client.abilities(&at.path).await.at(&at.url)?.attributes
            {
                true => at.client.set_attributes(&at.path, &change).await,
                false => at.client.stat(&at.path).await,
            };
            changed.map(drop).at(&at.url)
        })
    }

    /// Sets the time of the last change, in nanoseconds since the Unix epoch, if the store keeps it.
    fn set_time(&self, py: Python<'_>, url: String, mtime_ns: i64) -> PyResult<Call> {
        let distance = Duration::from_nanos(mtime_ns.unsigned_abs());
        let change = AttributeChange {
            mtime: Some(match mtime_ns < 0 {
                true => UNIX_EPOCH - distance,
                false => UNIX_EPOCH + distance,
            }),
            ..AttributeChange::default()
        };
        self.at(py, url, GiveUp::Finish, async move |at| {
            let changed = at.client.set_attributes(&at.path, &change).await;
            changed.map(drop).at(&at.url)
        })
    }

    /// Removes a file, or a directory with everything below it.
    fn remove_tree(&self, py: Python<'_>, url: String) -> PyResult<Call> {
        // It can stop after any file, so that Ctrl-C saves the others.
        self.at(py, url, GiveUp::Stop, removal::remove_tree)
    }

    /// Renames a file or directory, and replaces a file at `target`.
    fn rename(&self, py: Python<'_>, source: String, target: String) -> PyResult<Call> {
        self.between(py, (source, target), async |from, to| {
            if !from.client.is_same(&to.client) {
                return Err(Failure::of_errno(libc::EXDEV, &from.url));
            }
            let attr = from.client.stat(&from.path).await.at(&from.url)?;
            if !attr.is_dir() && url::names_directory(&to.url) {
                return Err(Failure::of_errno(libc::ENOTDIR, &to.url));
            }
            to.with_parents(|| to.client.rename(&from.path, &to.path, RenameMode::Replace))
                .await
        })
    }

    /// Has the store copy a file. Fails with `EXDEV` between two stores.
    fn copy(&self, py: Python<'_>, source: String, target: String) -> PyResult<Call> {
        self.between(py, (source, target), async |mut from, mut to| {
            if from.follow().await?.is_dir() {
                return Err(Failure::of_errno(libc::EISDIR, &from.url));
            }
            to.follow_to_write().await?;
            to.with_parents(|| from.client.copy(&from.path, &to.client, &to.path))
                .await
                .map(drop)
        })
    }

    /// Returns a text that is equal for all URLs of one file, whether or not that exists.
    fn identify(&self, py: Python<'_>, url: String) -> PyResult<Call> {
        self.at(py, url, GiveUp::Stop, async |at| {
            let uri = at.client.writable_uri(&at.path).await.at(&at.url)?;
            Ok(uri.unwrap_or(at.url))
        })
    }

    /// Makes this client, the nodes and all other clients forget what they know of a path and its tree.
    fn refresh(&self, py: Python<'_>, url: String) -> PyResult<Call> {
        self.at(py, url, GiveUp::Finish, async |at| {
            at.client
                .refresh(&at.path, true)
                .await
                .map(drop)
                .at(&at.url)
        })
    }

    /// Returns the bytes that the cache nodes of a URL can hold together; 0 if there are none.
    fn capacity(&self, py: Python<'_>, url: String) -> PyResult<Call> {
        self.at(py, url, GiveUp::Stop, async |at| {
            let space = at.client.statfs();
            Ok(if space.nodes == 0 { 0 } else { space.capacity })
        })
    }
}
