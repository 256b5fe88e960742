//! The archive of a support bundle. Every part passes the redactor on its way in.

use std::fmt::Display;
use std::fs::File;
use std::io;
use std::time::SystemTime;

use flate2::Compression;
use flate2::write::GzEncoder;
use millpond_proto::clock::unix_ms;
use serde::Serialize;

use super::redact::Redactor;

/// The parts of a bundle, until it is written.
pub(super) struct Bundle {
    redactor: Redactor,
    /// Names and redacted contents.
    parts: Vec<(String, String)>,
    /// A line for each part that could not be collected.
    missing: Vec<String>,
}

impl Bundle {
    /// Returns an empty bundle.
    pub(super) const fn new(redactor: Redactor) -> Self {
        Self {
            redactor,
            parts: Vec::new(),
            missing: Vec::new(),
        }
    }

    /// Adds a text file.
    pub(super) fn add_text(&mut self, name: &str, text: &str) {
        self.parts.push((name.to_owned(), self.redactor.text(text)));
    }

    /// Adds a JSON file.
    pub(super) fn add_json(&mut self, name: &str, value: &impl Serialize) {
        match serde_json::to_value(value) {
            Ok(mut value) => {
                self.redactor.json(&mut value);
                self.parts.push((name.to_owned(), format!("{value:#}\n")));
            }
            Err(error) => self.note_missing(name, error),
        }
    }

    /// Adds a text file, or notes why it is missing.
    pub(super) fn add_text_or_note(&mut self, name: &str, text: Result<String, impl Display>) {
        match text {
            Ok(text) => self.add_text(name, &text),
            Err(why) => self.note_missing(name, why),
        }
    }

    /// Adds a JSON file, or notes why it is missing.
    pub(super) fn add_json_or_note(
        &mut self,
        name: &str,
        value: Result<impl Serialize, impl Display>,
    ) {
        match value {
            Ok(value) => self.add_json(name, &value),
            Err(why) => self.note_missing(name, why),
        }
    }

    /// Notes why the part `name` could not be collected.
    pub(super) fn note_missing(&mut self, name: &str, why: impl Display) {
        self.missing.push(format!("{name}: {why:#}\n"));
    }

    /// Returns the number of parts that could not be collected.
    pub(super) const fn missing(&self) -> usize {
        self.missing.len()
    }

    /// Writes the archive to `file`, with all parts in the directory `root`.
    pub(super) fn write(mut self, root: &str, file: &File) -> io::Result<()> {
        let missing = self.missing.concat();
        self.add_text("missing.txt", &missing);
        let mut archive = tar::Builder::new(GzEncoder::new(file, Compression::default()));
        for (name, content) in &self.parts {
            let mut header = tar::Header::new_gnu();
            header.set_size(content.len() as u64);
            header.set_mode(0o600);
            header.set_uid(0);
            header.set_gid(0);
            header.set_mtime(unix_ms(SystemTime::now()) / 1000);
            archive.append_data(&mut header, format!("{root}/{name}"), content.as_bytes())?;
        }
        archive.into_inner()?.finish()?.sync_all()
    }
}
