//! `millpond mounts export` and `apply`.

use std::fs;

use super::support::lake::Lake;

#[test]
fn an_edited_export_is_checked_as_a_whole_and_keeps_its_secrets() {
    let lake = Lake::start(1, 1, &["metadata_ttl=1h"]);
    lake.put_files("set", 1, 10);
    let exported = lake.run(&["mounts", "export"]);
    assert!(
        exported.contains(r#"secret_access_key = "${MOUNT_DATA_SECRET_ACCESS_KEY}""#),
        "{exported}"
    );
    let file = lake.path("mounts.toml").display().to_string();
    let apply = |text: &str, flags: &[&'static str]| {
        fs::write(&file, text).unwrap();
        [&["mounts", "apply", file.as_str()], flags].concat()
    };
    let local = |dir| {
        format!(
            "[mounts.'/local']\nstore = 'file://{}'\n",
            lake.path(dir).display()
        )
    };
    assert!(
        lake.run(&apply(&exported, &[]))
            .contains("nothing to change")
    );

    let edited = exported.replace("metadata_ttl = \"1h\"", "concurrency = 7") + &local("one");
    assert!(
        lake.refused(&apply(&edited, &[]))
            .contains("/local cannot be applied")
    );
    fs::create_dir(lake.path("one")).unwrap();
    let planned = lake.json(&apply(&edited, &["--dry-run"]))["changes"].take();
    assert_eq!(
        planned[0],
        "update /data: concurrency=7, unset metadata_ttl"
    );
    assert_eq!(lake.run(&["mounts", "export"]), exported);
    assert_eq!(lake.json(&apply(&edited, &[]))["changes"], planned);
    assert!(lake.run(&["fs", "ls", "/data/set"]).contains("00000"));

    assert!(
        lake.run(&apply(&local("one"), &[]))
            .contains("nothing to change")
    );
    fs::create_dir(lake.path("two")).unwrap();
    assert!(lake.refused(&apply(&local("two"), &[])).contains("--prune"));
    lake.run(&apply(&local("two"), &["--prune"]));
    let left = lake.run(&["mounts", "export"]);
    assert!(left.contains("/two") && !left.contains("s3://"), "{left}");
    assert!(
        lake.refused(&apply(&exported, &[]))
            .contains("set the variable MOUNT_DATA_")
    );
}
