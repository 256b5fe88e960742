//! Everything that commands print. No other module writes to stdout.

use std::io::{self, Write};

use clap::ValueEnum;
use comfy_table::{Cell, CellAlignment, LineStyle, Table, TableStyle};
use serde::Serialize;

/// The format of a command's result.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum ResultFormat {
    /// Text and tables
    #[default]
    Table,
    /// JSON
    Json,
}

/// The output flags of commands that print a result.
#[derive(Debug, Default, Clone, Copy, clap::Args)]
pub(crate) struct PrintArgs {
    /// Output format
    #[arg(short = 'o', long = "output", value_enum, default_value = "table")]
    pub(crate) format: ResultFormat,
    /// Same as --output json
    #[arg(long, conflicts_with = "format")]
    json: bool,
}

impl PrintArgs {
    /// Reports whether JSON was requested, by either flag.
    pub(crate) fn is_json(self) -> bool {
        self.json || self.format == ResultFormat::Json
    }

    /// Prints `value` as JSON if that was asked for, and otherwise `text`.
    pub(crate) fn print(self, value: &impl Serialize, text: impl AsRef<str>) -> anyhow::Result<()> {
        match self.is_json() {
            true => json(value),
            false => Ok(line(text)?),
        }
    }

    /// Prints `rows` as JSON if that was asked for, and otherwise a [`table`] of their `cells`.
    pub(crate) fn print_rows<R: Serialize, const N: usize>(
        self,
        rows: Vec<R>,
        header: [&str; N],
        cells: impl Fn(R) -> [String; N],
    ) -> anyhow::Result<()> {
        if self.is_json() {
            return json(&rows);
        }
        let mut table = table(&header);
        table.add_rows(rows.into_iter().map(cells));
        Ok(line(table.trim_fmt())?)
    }
}

/// Prints `text` and a newline.
pub(crate) fn line(text: impl AsRef<str>) -> io::Result<()> {
    let mut out = io::stdout().lock();
    out.write_all(text.as_ref().as_bytes())?;
    out.write_all(b"\n")?;
    out.flush()
}

/// Prints `value` as indented JSON.
pub(crate) fn json(value: &impl Serialize) -> anyhow::Result<()> {
    Ok(line(serde_json::to_string_pretty(value)?)?)
}

/// Prints the changes that a command has made, or would make without `dry_run`.
pub(crate) fn changes(format: PrintArgs, changes: &[String], dry_run: bool) -> anyhow::Result<()> {
    if format.is_json() {
        return json(&serde_json::json!({ "changes": changes, "dry_run": dry_run }));
    }
    for change in changes {
        line(printable(change))?;
    }
    Ok(line(match changes {
        [] => "nothing to change",
        _ if dry_run => "dry run: nothing was changed",
        _ => "done",
    })?)
}

/// Prints raw bytes.
pub(crate) fn bytes(data: &[u8]) -> io::Result<()> {
    io::stdout().lock().write_all(data)
}

/// Flushes the output of [`bytes()`].
pub(crate) fn flush() -> io::Result<()> {
    io::stdout().lock().flush()
}

/// A JSON array that is printed element by element, so that its length does not matter.
#[derive(Debug, Default)]
pub(crate) struct JsonArray {
    started: bool,
}

impl JsonArray {
    /// Prints one element.
    pub(crate) fn push(&mut self, value: &impl Serialize) -> anyhow::Result<()> {
        let lead = if self.started { ",\n  " } else { "[\n  " };
        self.started = true;
        let text = format!("{lead}{}", serde_json::to_string(value)?);
        Ok(bytes(text.as_bytes())?)
    }

    /// Prints the end of the array.
    pub(crate) fn finish(self) -> io::Result<()> {
        line(if self.started { "\n]" } else { "[]" })
    }
}

/// The table style: one line below the header.
const STYLE: TableStyle =
    TableStyle::new().header_separator(LineStyle::none().fill('─').junction('─'));

/// Returns an empty table. Columns whose name begins with `>` are aligned to the right.
pub(crate) fn table(header: &[&str]) -> Table {
    let mut table = Table::new();
    table.load_style(STYLE);
    table.set_header(
        header
            .iter()
            .map(|name| Cell::new(name.trim_start_matches('>'))),
    );
    for (index, name) in header.iter().enumerate() {
        if let (true, Some(column)) = (name.starts_with('>'), table.column_mut(index)) {
            column.set_cell_alignment(CellAlignment::Right);
        }
    }
    table
}

/// Formats a number of bytes with a binary unit, such as `1.5 GiB`.
pub(crate) fn human(bytes: u64) -> String {
    bytesize::ByteSize(bytes).display().iec().to_string()
}

/// Returns `text`, or a dash if it is empty.
pub(crate) fn or_dash(text: &str) -> String {
    match text {
        "" => "-".to_owned(),
        text => text.to_owned(),
    }
}

/// Escapes control characters.
pub(crate) fn printable(name: &str) -> String {
    // A name from a store could otherwise move the cursor of a terminal, or send commands to it.
    let mut text = String::with_capacity(name.len());
    for c in name.chars() {
        match c.is_control() {
            true => text.extend(c.escape_default()),
            false => text.push(c),
        }
    }
    text
}

/// Prints a message on stderr.
pub(crate) fn notice(text: impl AsRef<str>) {
    // A closed stderr is no reason to fail.
    let _ = writeln!(io::stderr().lock(), "{}", text.as_ref());
}
