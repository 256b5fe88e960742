//! Reads of one long file.

use std::fs::File;
use std::io::Write as _;
use std::time::Instant;

use anyhow::Result;
use crc_fast::{CrcAlgorithm, checksum};
use millpond_client::FileSystem;
use serde_json::json;

use super::driver::Answer;
use super::fixture::{PythonFixture, ReadWay};
use crate::gateway::NumberedObjects;
use crate::record::{Figure, Row};

const MIB: u32 = 1 << 20;

/// Compares reads of 1 MiB from start to end with those of the Rust client.
pub(super) fn measure_sequential(fixture: &PythonFixture<'_>, group: &str) -> Result<Vec<Row>> {
    let pieces = NumberedObjects {
        seed: fixture.context.seed,
        count: fixture.context.pick(1024, 192),
        size: MIB as usize,
    };
    let mut file = File::create(fixture.local("long"))?;
    pieces
        .contents()
        .try_for_each(|piece| file.write_all(&piece))?;
    let client = fixture
        .cluster
        .client(fixture.context, PythonFixture::client_config())?;
    let read = |into_buffer, is_verifying| {
        let read = read_in_rust(&client, into_buffer, is_verifying);
        fixture.context.runtime.block_on(read)
    };
    let into_buffer = ReadWay {
        case: "into-buffer",
        name: "the Rust client, into a buffer too",
        read: &|is_verifying| read(true, is_verifying),
    };
    let shared = ReadWay {
        case: "shared",
        name: "the Rust client, which hands out its own buffers",
        read: &|is_verifying| read(false, is_verifying),
    };
    let ours = |is_verifying| {
        let arguments = json!({"source": fixture.url("/local/long"), "is_verifying": is_verifying});
        fixture.driver.call("sequential", &arguments)
    };
    fixture.compare(group, Figure::Throughput, &ours, &[into_buffer, shared])
}

/// Does what the driver's method `sequential` does. Without `into_buffer` it takes the buffers that other threads of the
/// client have filled ahead.
async fn read_in_rust(
    client: &FileSystem,
    into_buffer: bool,
    is_verifying: bool,
) -> Result<Answer> {
    let (mut answer, started) = (Answer::default(), Instant::now());
    let file = client.open("/local/long").await?;
    let mut buffer = vec![0; MIB as usize];
    while answer.bytes < file.attr().size {
        let shared;
        let data = if into_buffer {
            let len = file.read_into(answer.bytes, &mut buffer).await?;
            &buffer[..len]
        } else {
            shared = file.read(answer.bytes, MIB).await?;
            &shared[..]
        };
        answer.digest += match is_verifying {
            true => checksum(CrcAlgorithm::Crc32IsoHdlc, data),
            false => checksum(
                CrcAlgorithm::Crc32IsoHdlc,
                &[&data[..8], &data[data.len() - 8..]].concat(),
            ),
        };
        answer.bytes += data.len() as u64;
        answer.ops += 1;
    }
    answer.seconds = started.elapsed().as_secs_f64();
    Ok(answer)
}

/// Compares `load_safetensors` with the safetensors package on the same file in the page cache.
pub(super) fn measure_safetensors(fixture: &PythonFixture<'_>, group: &str) -> Result<Vec<Row>> {
    let path = fixture.local("model");
    let size: u64 = fixture.context.pick(2_000_000_000, 200_000_000);
    fixture
        .driver
        .call("write_model", &json!({"path": path, "size": size}))?;
    let load = |source: &str, way: &str, is_verifying: bool| {
        let arguments = json!({"source": source, "way": way, "is_verifying": is_verifying});
        fixture.driver.call("load_model", &arguments)
    };
    let copied = ReadWay {
        case: "copied",
        name: "safetensors from the page cache, copied into tensors",
        read: &|is_verifying| load(&path.to_string_lossy(), "copied", is_verifying),
    };
    let mapped = ReadWay {
        case: "mapped",
        name: "safetensors from the page cache, mapped and read once",
        read: &|is_verifying| load(&path.to_string_lossy(), "mapped", is_verifying),
    };
    let url = fixture.url("/local/model");
    let (limits, mut rows) = ([copied, mapped], Vec::new());
    for (way, limits) in [("default", &limits[..]), ("no-mmap", &limits[..1])] {
        let ours = |is_verifying| load(&url, way, is_verifying);
        rows.extend(fixture.compare(
            &format!("{group}/{way}"),
            Figure::Throughput,
            &ours,
            limits,
        )?);
    }
    Ok(rows)
}
