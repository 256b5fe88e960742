//! Ends clients that write as `kill -9` does.

use std::time::Duration;

use crate::filesystem::FileSystem;

use crate::changing::write::writer::Writer;

/// Ends a client as `kill -9` does: nothing more is sent, and no file is removed.
pub(crate) async fn die(fs: FileSystem, writers: impl IntoIterator<Item = Writer>) {
    let tasks = fs.services.cluster.tasks.clone();
    tasks.cancel();
    drop(writers.into_iter().collect::<Vec<_>>());
    tasks.stop(Duration::from_secs(20)).await;
}

/// Reports whether the next client would find the bytes that `writer` has written.
pub(crate) fn is_on_disk(writer: &Writer) -> bool {
    writer.io().content().file().is_some()
}
