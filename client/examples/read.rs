//! Copies a file to the standard output, through a cluster or straight from a store.
//!
//! ```sh
//! cargo run --example read -- 127.0.0.1:7000 /data/labels.csv
//! cargo run --example read -- s3://bucket/prefix /labels.csv
//! ```

use std::collections::BTreeMap;
use std::error::Error;
use std::io::Write;

use millpond_client::{ClientConfig, FileSystem};
use parking_lot::Mutex;
use prometheus_client::registry::Registry;

/// Bytes that one read asks for.
const READ_LEN: u32 = 1 << 20;

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let [source, path] = args.as_slice() else {
        return Err("usage: read HOST:PORT|URI PATH".into());
    };
    copy(source, path, &mut std::io::stdout()).await
}

/// Writes the file at `path` to `out`. `source` is the address of a coordinator, or the URI of a store.
async fn copy(source: &str, path: &str, out: &mut impl Write) -> Result<(), Box<dyn Error>> {
    // The client registers its metrics here, for a program that exports them.
    let registry = Mutex::new(Registry::default());
    // A client of a cluster keeps its certificate here. A service should use a lasting directory.
    let state_dir = tempfile::tempdir()?;
    let mut config = ClientConfig {
        state_dir: state_dir.path().to_owned(),
        ..ClientConfig::default()
    };
    let fs = if source.contains("://") {
        FileSystem::standalone(source, BTreeMap::new(), config, &registry).await?
    } else {
        config.coordinators = vec![source.to_owned()];
        FileSystem::connect(config, &registry).await?
    };

    let file = fs.open(path).await?;
    for offset in (0..file.attr().size).step_by(READ_LEN as usize) {
        out.write_all(&file.read(offset, READ_LEN).await?)?;
    }
    fs.shutdown().await;
    Ok(())
}

#[cfg(test)]
mod tests {
    #[tokio::test]
    async fn a_file_of_several_reads_is_copied() {
        let (dir, content) = (tempfile::tempdir().unwrap(), vec![7; 3_000_000]);
        std::fs::write(dir.path().join("f"), &content).unwrap();
        let (uri, mut out) = (format!("file://{}", dir.path().display()), Vec::new());
        super::copy(&uri, "/f", &mut out).await.unwrap();
        assert!(out == content);
    }
}
