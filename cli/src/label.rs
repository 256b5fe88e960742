//! The flag `--label`, which names a client in the tables of usage.

/// The labels of a client.
#[derive(Debug, Default, Clone, clap::Args)]
pub(crate) struct LabelArgs {
    /// Label under which `millpond top` counts this client, such as job=train; may be repeated [default: the host name]
    #[arg(long = "label", value_name = "KEY=VALUE", value_parser = parse_label)]
    labels: Vec<String>,
}

impl LabelArgs {
    /// Returns the labels as one name, which does not depend on their order; `None` without any.
    pub(crate) fn joined(&self) -> Option<String> {
        let mut labels = self.labels.clone();
        labels.sort();
        (!labels.is_empty()).then(|| labels.join(","))
    }
}

/// Checks that a label has a key and a value.
pub(crate) fn parse_label(text: &str) -> Result<String, &'static str> {
    let is_valid = text
        .split_once('=')
        .is_some_and(|(key, value)| !key.is_empty() && !value.is_empty());
    is_valid
        .then(|| text.to_owned())
        .ok_or("write a label as KEY=VALUE, such as job=train")
}
