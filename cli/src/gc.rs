//! The `millpond gc` command: finds and removes unfinished uploads in a store.

use std::time::{Duration, SystemTime};

use futures::TryStreamExt;
use millpond_ufs::UnfinishedUpload;
use millpond_ufs::shared_upload::{SharedUpload, UPLOADS_DIR};
use serde::Serialize;

use crate::connect::{classify_ufs_error, ufs_context};
use crate::options::{option_map, parse_option};
use crate::output::{self, JsonArray, PrintArgs};

/// List or remove unfinished uploads in a store, such as incomplete multipart uploads
///
/// A program that crashes while it writes leaves an unfinished upload behind. It does not show as a
/// file, but the store charges for it. To find uploads that were made through a gateway, give the
/// URI and the options of the cluster mount.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  millpond gc s3://bucket/prefix
  millpond gc s3://bucket --older-than 7days --remove
  millpond gc file:///srv/data -o json")]
pub(crate) struct GcArgs {
    /// URI of the store: s3://bucket/prefix, file:///dir, …
    #[arg(value_name = "URI")]
    uri: String,
    /// Option of the store, such as region=eu-central-1; may be repeated
    #[arg(long = "option", value_name = "KEY=VALUE", value_parser = parse_option)]
    options: Vec<(String, String)>,
    /// Include only uploads that are at least this old
    ///
    /// Newer ones may belong to programs that are still writing.
    #[arg(long, value_name = "DURATION", default_value = "1day", value_parser = humantime::parse_duration)]
    older_than: Duration,
    /// Remove the uploads instead of listing them
    #[arg(long)]
    remove: bool,
    #[command(flatten)]
    output: PrintArgs,
}

/// An unfinished upload, as it is printed.
#[derive(Debug, Serialize)]
struct UploadRow {
    path: String,
    upload: String,
    started: Option<String>,
    removed: bool,
}

/// Runs `millpond gc`.
pub(crate) async fn run(args: GcArgs) -> anyhow::Result<()> {
    let options = option_map(args.options)?;
    let ufs = millpond_ufs::open(&args.uri, &options, ufs_context()).await;
    let ufs = ufs.map_err(classify_ufs_error)?;
    let until = SystemTime::now() - args.older_than;
    let mut found = 0_u64;
    let mut array = args.output.is_json().then(JsonArray::default);
    let mut report = |upload: UnfinishedUpload| {
        found += 1;
        let row = UploadRow {
            path: format!("/{}", upload.path),
            upload: upload.id,
            started: upload
                .started
                .map(|time| humantime::format_rfc3339_seconds(time).to_string()),
            removed: args.remove,
        };
        let started = row.started.as_deref().unwrap_or("-");
        match &mut array {
            Some(array) => array.push(&row)?,
            None => output::line(format!("{started}  {}  {}", row.path, row.upload))?,
        }
        anyhow::Ok(())
    };
    let mut pages = ufs.unfinished_uploads("");
    while let Some(page) = pages.try_next().await? {
        for upload in page.into_iter().filter(|upload| is_old(upload, until)) {
            if args.remove {
                ufs.abort_upload(&upload.path, &upload.id).await?;
            }
            report(upload)?;
        }
    }
    let of_gateways = SharedUpload::all(&ufs).await?.into_iter();
    for (upload, plan) in of_gateways.filter(|(upload, _)| upload.started() < until) {
        if args.remove {
            upload.remove().await?;
        }
        report(UnfinishedUpload {
            path: plan.map_or_else(|| UPLOADS_DIR.to_owned(), |plan| plan.path),
            id: upload.id().to_owned(),
            started: Some(upload.started()),
        })?;
    }
    if let Some(array) = array {
        return Ok(array.finish()?);
    }
    output::notice(match (found, args.remove) {
        (0, _) => "no unfinished upload is that old".to_owned(),
        (found, true) => format!("removed {found} uploads"),
        (found, false) => format!("{found} unfinished uploads; --remove removes them"),
    });
    Ok(())
}

/// Reports whether `upload` began before `until`.
fn is_old(upload: &UnfinishedUpload, until: SystemTime) -> bool {
    // An upload of unknown age may still be in progress.
    upload.started.is_some_and(|started| started < until)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn uploads_that_may_be_in_progress_are_kept() {
        let now = SystemTime::now();
        let upload = |started| UnfinishedUpload {
            path: "f".into(),
            id: "1".into(),
            started,
        };
        assert!(is_old(&upload(Some(now - Duration::from_secs(1))), now));
        assert!(!is_old(&upload(Some(now)), now));
        assert!(!is_old(&upload(None), now));
    }
}
