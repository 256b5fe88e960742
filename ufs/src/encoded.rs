//! Encryption and compression over any store. `docs/optional/encryption.md` describes the formats.
//!
//! | module | holds |
//! |---|---|
//! | this one | the options, and the paths of objects |
//! | `calls`, `objects` | the calls of [`Ufs`]; listings of keys, and digests |
//! | `reading`, `decoder` | true sizes and cached indexes; ranges of one object |
//! | `writing`, `encoder`, `upload`, `spool` | whole files and copies; the bytes of one object; uploads in parts |
//! | `segments`, `frames`, `names` | the formats of encrypted contents, compressed contents and encrypted names |
//! | `keys`, `binding`, `etag` | the keys in use; the paths at which they decrypt an object; the versions that callers see |
//!
//! # Invariants
//! - With encryption, no byte is returned before it is authenticated.
//! - An object that cannot be decoded is a file of at least one byte whose reads fail. So it can be
//!   listed and removed, and never passes for an empty file.

mod binding;
mod calls;
mod decoder;
mod encoder;
mod etag;
mod frames;
#[cfg(fuzzing)]
pub mod fuzzing;
mod keys;
mod names;
mod objects;
mod reading;
mod segments;
mod spool;
mod upload;
mod writing;

use std::borrow::Cow;
use std::sync::{Arc, Once};

use millpond_proto::{ErrorKind, Refusal};

use self::binding::Binding;
use self::keys::MountKeys;
use self::names::{LONGEST_NAME, NameCipher};
use self::reading::IndexCache;
use crate::error::{UfsError, UfsOp};
use crate::name::{UNFINISHED, check_form, is_well_formed};
use crate::options::OptionSet;
use crate::ufs::{PathErrors, Ufs};

/// A store whose objects are encrypted, compressed, or both. Clones share everything.
#[derive(Clone)]
pub(crate) struct EncodedUfs {
    inner: Arc<dyn Ufs>,
    /// `None` without encryption.
    keys: Option<Arc<MountKeys>>,
    /// `None` if names are stored as they are.
    names: Option<Arc<NameCipher>>,
    compresses: bool,
    /// The text before the URI of each object.
    // File ids are derived from the URI. Without this, a mount with other keys or none would find
    // the decoded blocks in the caches.
    uri_prefix: Arc<str>,
    indexes: IndexCache,
    /// Logs the warning about names that cannot be decrypted.
    foreign_names: Arc<Once>,
}

impl EncodedUfs {
    /// Puts the encoding that `options` ask for around `inner`. Returns `inner` if they ask for none.
    pub(crate) async fn wrap(
        inner: Arc<dyn Ufs>,
        options: &OptionSet<'_>,
    ) -> Result<Arc<dyn Ufs>, UfsError> {
        let compressions = [("zstd", true), ("none", false)];
        let compresses = options.choice("compression", "zstd or none", &compressions)?;
        let encrypts_names = options.flag("encrypt_names", false)?;
        let bindings = Binding::ALL.map(|binding| (binding.name(), binding));
        let binding = options.choice("bind_to", "name, path or nothing", &bindings)?;
        let keys = match options.text("encryption").filter(|path| *path != "none") {
            Some(path) => {
                let keys = MountKeys::open(path.into(), binding).await;
                Some(Arc::new(
                    keys.map_err(|problem| options.invalid("encryption", problem))?,
                ))
            }
            // An empty value is most likely a shell variable that is not set.
            None if encrypts_names
                || options.text("bind_to").is_some()
                || options.is_blank("encryption") =>
            {
                return Err(options.invalid(
                    "encryption",
                    "name a keyset file; `millpond keys create` makes one",
                ));
            }
            None if compresses => None,
            None => return Ok(inner),
        };
        let mut uri_prefix = if compresses { "zstd+" } else { "" }.to_owned();
        if let Some(keys) = &keys {
            let label = format!("millpond identity {encrypts_names} {}", binding.name());
            uri_prefix += &format!("encrypted-{}+", hex::encode(keys.derive::<8>(&label)));
        }
        let names = keys.as_ref().filter(|_| encrypts_names);
        Ok(Arc::new(Self {
            names: names.map(|keys| Arc::new(NameCipher(keys.derive("millpond names")))),
            inner,
            keys,
            compresses,
            uri_prefix: uri_prefix.into(),
            indexes: IndexCache::new(),
            foreign_names: Arc::new(Once::new()),
        }))
    }

    /// Returns the part of its path at which an object can be decoded.
    fn binding(&self) -> Binding {
        self.keys
            .as_ref()
            .map_or(Binding::Nothing, |keys| keys.binding)
    }

    /// Reports whether a rename can make an object unreadable.
    fn is_bound(&self) -> bool {
        self.binding() != Binding::Nothing
    }

    /// Returns the path of the object for the file at `path`.
    fn stored_path<'a>(&self, op: UfsOp, path: &'a str) -> Result<Cow<'a, str>, UfsError> {
        let Some(names) = self.names.as_ref().filter(|_| !path.is_empty()) else {
            return Ok(path.into());
        };
        // The store cannot check names that it does not see.
        check_form(op, path, || self.object_uri(path))?;
        let encrypt = |name: &str| {
            let is_long = name.len() > LONGEST_NAME;
            if !is_long && !name.starts_with(UNFINISHED) {
                Ok(names.encrypt(name))
            } else if !op.changes() {
                Err(self.error(ErrorKind::NotFound, op, path, "no file can have this name"))
            } else if is_long {
                let cause = format!("with encrypt_names, a name has at most {LONGEST_NAME} bytes");
                Err(self.refused(Refusal::NameTooLong, op, path, &cause))
            } else {
                Err(self.error(ErrorKind::Invalid, op, path, "the name is reserved"))
            }
        };
        let stored: Vec<String> = path.split('/').map(encrypt).collect::<Result<_, _>>()?;
        Ok(stored.join("/").into())
    }

    /// Returns the path of the file whose object is at `stored`; `None` if it has foreign names.
    fn shown_path(&self, stored: &str) -> Option<String> {
        let Some(names) = &self.names else {
            return Some(stored.to_owned());
        };
        // The target of a link is encrypted like a name, but must not pass for one.
        let is_name =
            |name: &String| !name.is_empty() && !name.contains('/') && is_well_formed(name);
        let shown = stored
            .split('/')
            .map(|name| names.decrypt(name).filter(is_name));
        Some(shown.collect::<Option<Vec<_>>>()?.join("/"))
    }
}

millpond_proto::debug_fields!(EncodedUfs { inner, uri_prefix });
