//! Comparisons of today's names with lists of released ones.

use std::ffi::OsStr;

use clap::Command;
use clap::error::ErrorKind;
use serde_json::Value;

/// Returns the lines of `released` that `program` does not understand.
///
/// A line is a command, or a command with one argument:
///
/// | line | means |
/// |---|---|
/// | `fs cp --recursive` | a flag without a value |
/// | `fs cp --jobs=` | a flag with any value |
/// | `token create --role=client` | a flag with this value |
/// | `fs sync <SRC> <DST>` | positional arguments |
/// | `fs cp $MILLPOND_LOG` | an environment variable |
pub(crate) fn unknown_arguments<'a>(program: &mut Command, released: &'a str) -> Vec<&'a str> {
    // Subcommands inherit flags only now.
    program.build();
    let unknown = released.lines().filter(|line| !accepts(program, line));
    unknown.collect()
}

/// Reports whether `program` understands a line of a list. Hidden names and aliases count.
fn accepts(program: &mut Command, line: &str) -> bool {
    if let Some((command, variable)) = line.split_once('$') {
        let mut names = command.split_whitespace();
        let command = names.try_fold(&*program, |command, name| command.find_subcommand(name));
        let mut arguments = command.into_iter().flat_map(Command::get_arguments);
        return arguments.any(|argument| argument.get_env() == Some(OsStr::new(variable)));
    }
    let words = line.split(' ').map(|word| match word {
        flag if flag.ends_with('=') => format!("{flag}1"),
        value if value.starts_with('<') => "1".to_owned(),
        word => word.to_owned(),
    });
    let words = std::iter::once(program.get_name().to_owned()).chain(words);
    let words: Vec<String> = words.collect();
    match program
        .try_get_matches_from_mut(words)
        .map_err(|error| error.kind())
    {
        Err(
            ErrorKind::UnknownArgument | ErrorKind::InvalidSubcommand | ErrorKind::TooManyValues,
        ) => false,
        // The value 1 does not suit all arguments.
        Err(ErrorKind::InvalidValue | ErrorKind::ValueValidation) => line.ends_with(['=', '>']),
        // A flag alone may lack other arguments, but the positional arguments of a line are complete.
        Err(ErrorKind::MissingRequiredArgument) => !line.ends_with('>'),
        _ => true,
    }
}

/// Reports whether `value` has the field `path`, such as `nodes.stats.drained`. The name `*` stands for any, and one
/// element of an array is enough.
pub(crate) fn has_field(value: &Value, path: &str) -> bool {
    let (name, below) = match path.split_once('.') {
        Some((name, below)) => (name, Some(below)),
        None => (path, None),
    };
    match value {
        Value::Array(elements) => elements.iter().any(|element| has_field(element, path)),
        Value::Object(fields) => fields.iter().any(|(key, value)| {
            (name == "*" || key == name) && below.is_none_or(|below| has_field(value, below))
        }),
        _ => false,
    }
}
