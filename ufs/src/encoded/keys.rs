//! The keys of a running mount, which follow their file.

use std::path::PathBuf;
use std::sync::Arc;

use aws_lc_rs::hkdf::{HKDF_SHA256, KeyType, Salt};
use parking_lot::Mutex;

use super::binding::Binding;
use super::segments::{HEADER, SegmentCipher, SegmentLayout, SegmentWriter};
use crate::keyset::Keyset;

/// A keyset file, and its last good content.
#[derive(Debug)]
pub(super) struct MountKeys {
    path: PathBuf,
    pub(super) layout: SegmentLayout,
    pub(super) binding: Binding,
    state: Mutex<KeysState>,
}

#[derive(Debug)]
struct KeysState {
    keyset: Arc<Keyset>,
    /// True if the file was wrong when it was last read.
    is_failing: bool,
}

impl MountKeys {
    /// Reads the keyset at `path`. The error says what is wrong.
    pub(super) async fn open(path: PathBuf, binding: Binding) -> Result<Self, String> {
        let keyset = read(path.clone()).await?;
        let layout = SegmentLayout(keyset.segment().into());
        let state = Mutex::new(KeysState {
            keyset,
            is_failing: false,
        });
        Ok(Self {
            path,
            layout,
            binding,
            state,
        })
    }

    /// Derives bytes for the purpose `label` from the oldest key, which a rotation does not change.
    pub(super) fn derive<const N: usize>(&self, label: &str) -> [u8; N] {
        let extracted = Salt::new(HKDF_SHA256, &[]).extract(&self.known().keys()[0].secret);
        let (label, mut bytes) = ([label.as_bytes()], [0; N]);
        let expanded = extracted.expand(&label, DerivedLen(N));
        expanded
            .and_then(|derived| derived.fill(&mut bytes))
            .expect("HKDF yields up to 8 KiB");
        bytes
    }

    /// Begins to encrypt the file at `path` with the present primary key, and appends the header to `out`.
    pub(super) async fn writer(&self, path: &str, out: &mut Vec<u8>) -> SegmentWriter {
        let keyset = self.reload().await;
        SegmentWriter::begin(
            &keyset.primary().secret,
            self.layout,
            self.binding.associated_data(path),
            out,
        )
    }

    /// Finds the key of the file at `path`, whose object has `stored` bytes. `head` has at least the
    /// header and the first segment. Returns `None` if no key fits.
    pub(super) async fn cipher(
        &self,
        path: &str,
        head: &[u8],
        stored: u64,
    ) -> Option<SegmentCipher> {
        let head = &head[..head.len().min(self.layout.0 as usize)];
        let (header, first) = head.split_first_chunk::<HEADER>()?;
        if usize::from(header[0]) != HEADER {
            return None;
        }
        // The format does not name the key, so each is tried.
        let find = |keyset: Arc<Keyset>| {
            let keys = keyset.keys().iter().rev().filter(|key| key.is_enabled);
            keys.map(|key| {
                SegmentCipher::new(
                    &key.secret,
                    self.layout,
                    *header,
                    self.binding.associated_data(path),
                )
            })
            .find(|cipher| cipher.open(first.to_vec(), 0, stored).is_some())
        };
        match find(self.known()) {
            None => find(self.reload().await),
            found => found,
        }
    }

    fn known(&self) -> Arc<Keyset> {
        Arc::clone(&self.state.lock().keyset)
    }

    /// Reads the file again, and returns its keys. If it is wrong, returns the last good ones.
    async fn reload(&self) -> Arc<Keyset> {
        let read = read(self.path.clone()).await;
        let mut state = self.state.lock();
        let old = &state.keyset;
        // With an unrelated keyset, the mount would write files that no other host can read.
        let checked = read.and_then(|new| {
            match new.segment() == old.segment() && new.keys()[0].secret == old.keys()[0].secret {
                true => Ok(new),
                false => Err(format!("{} has another first key", self.path.display())),
            }
        });
        let was_failing = std::mem::replace(&mut state.is_failing, checked.is_err());
        match checked {
            Ok(new) => state.keyset = new,
            Err(_) if was_failing => {}
            Err(problem) => tracing::warn!(problem, "the encryption keys stay as they are"),
        }
        Arc::clone(&state.keyset)
    }
}

/// Reads the keyset at `path` on a thread that may block.
async fn read(path: PathBuf) -> Result<Arc<Keyset>, String> {
    match tokio::task::spawn_blocking(move || Keyset::read(&path)).await {
        Ok(read) => read.map(Arc::new).map_err(|error| error.to_string()),
        Err(error) => Err(error.to_string()),
    }
}

/// A number of bytes to derive, in the form that `ring` takes.
struct DerivedLen(usize);

impl KeyType for DerivedLen {
    fn len(&self) -> usize {
        self.0
    }
}
