//! Tells from a path whether a file has tensors, and which other files belong to its model. Pure.

/// Extensions of files with tensors.
const EXTENSIONS: [&str; 5] = ["safetensors", "gguf", "pt", "pth", "ckpt"];

/// Words in the names of weights. Datasets have the same formats and numbers, but other names.
const WORDS: [&str; 3] = ["model", "weights", "consolidated"];

/// Most shards of a model. Libraries number them with five digits.
const MAX_SHARDS: u64 = 99_999;

/// The paths of a model's shards, such as `model-00002-of-00005.safetensors`.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) struct ShardNames {
    /// The texts before and behind the number.
    head: String,
    tail: String,
    /// The digits to which the number is padded.
    width: usize,
    pub(crate) last: u64,
}

fn is_named_weights(path: &str) -> bool {
    let name = path.rsplit('/').next().unwrap_or(path);
    name.ends_with(".gguf") || WORDS.iter().any(|word| name.contains(word))
}

/// Reports whether files with this name have tensors.
pub(super) fn has_tensors(path: &str) -> bool {
    let extension = path.rsplit('.').next().unwrap_or(path);
    EXTENSIONS.contains(&extension) || (extension == "bin" && is_named_weights(path))
}

/// Reports whether files with this name belong to a model.
pub(crate) fn has_weights(path: &str) -> bool {
    has_tensors(path) && is_named_weights(path)
}

impl ShardNames {
    /// Returns the names of the model of which `path` is a shard, and its number.
    pub(crate) fn of(path: &str) -> Option<(Self, u64)> {
        if !has_weights(path) {
            return None;
        }
        let (front, tail) = path.split_at(path.rfind("-of-")?);
        let head = front.trim_end_matches(|it: char| it.is_ascii_digit());
        let digits = &front[head.len()..];
        let count = tail["-of-".len()..]
            .split(|it: char| !it.is_ascii_digit())
            .next()?;
        let number = digits.parse().ok()?;
        let names = Self {
            head: head.to_owned(),
            tail: tail.to_owned(),
            width: digits.len(),
            last: count.parse().ok()?,
        };
        (number <= names.last && names.last <= MAX_SHARDS && !tail.contains('/'))
            .then_some((names, number))
    }

    pub(crate) fn path(&self, number: u64) -> String {
        let Self {
            head, tail, width, ..
        } = self;
        format!("{head}{number:0width$}{tail}")
    }
}
