//! One suite of functions, run over every store that can run here. The doc comment of each function
//! in `suite.rs` and `writes.rs` is the rule that it tests.

mod azurite;
mod encoded_stores;
mod erasure_stores;
mod store;
mod stores;
mod suite;
mod volume_store;
mod web;
mod writes;

use stores::Stores;

macro_rules! over {
    ($backend:ident: $($rule:ident),* $(,)?) => {
        over!($backend, suite as $backend: $($rule),*);
    };
    ($backend:ident, $rules:ident as $name:ident: $($rule:ident),* $(,)?) => {
        mod $name {
            $(
                #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
                async fn $rule() {
                    let stores = super::stores::$backend(stringify!($rule)).await;
                    for store in super::Stores::from(stores).0 {
                        super::$rules::$rule(&*store).await;
                    }
                }
            )*
        }
    };
}

macro_rules! over_object_store {
    ($backend:ident) => {
        over!($backend:
            whole_files_and_ranges_read_exactly,
            ranges_beyond_the_end_are_invalid,
            missing_paths_are_not_found,
            a_replaced_version_is_stale_and_the_new_one_is_readable,
            a_deleted_file_is_not_found,
            odd_names_are_kept_byte_for_byte,
            malformed_paths_are_invalid,
            there_are_no_links,
            directories_need_no_object,
            listings_agree_with_stat,
            long_listings_have_pages_with_each_name_once,
            sorted_keys_agree_with_listings,
            names_that_begin_alike_are_found_together,
            markers_make_directories,
            a_directory_hides_the_object_of_its_name,
            unreachable_keys_are_hidden,
            keys_outside_the_prefix_are_hidden,
            object_uris_are_the_same_through_two_mounts,
        );
    };
}

over_object_store!(memory);
over_object_store!(shaped);
over_object_store!(s3);
over_object_store!(gcs);
over_object_store!(azure);
over_object_store!(remote);
over_object_store!(encrypted);
over_object_store!(compressed);
over_object_store!(erasure);

over!(local:
    whole_files_and_ranges_read_exactly,
    ranges_beyond_the_end_are_invalid,
    missing_paths_are_not_found,
    a_replaced_version_is_stale_and_the_new_one_is_readable,
    a_deleted_file_is_not_found,
    odd_names_are_kept_byte_for_byte,
    malformed_paths_are_invalid,
    directories_need_no_object,
    listings_agree_with_stat,
    long_listings_have_pages_with_each_name_once,
    keys_outside_the_prefix_are_hidden,
    object_uris_are_the_same_through_two_mounts,
);

// Replaced and removed versions stay readable.
macro_rules! over_volumes {
    ($($backend:ident),+) => {$(
        over!($backend:
            whole_files_and_ranges_read_exactly,
            ranges_beyond_the_end_are_invalid,
            missing_paths_are_not_found,
            odd_names_are_kept_byte_for_byte,
            malformed_paths_are_invalid,
            directories_need_no_object,
            listings_agree_with_stat,
            long_listings_have_pages_with_each_name_once,
        );
    )+};
}

over_volumes!(volume, postgres_volume);

macro_rules! over_writable {
    ($backend:ident as $name:ident) => {
        over!($backend, writes as $name:
            a_written_file_is_read_back_and_replaces_the_old_one,
            conditions_hold,
            uploads_become_visible_when_they_are_complete,
            unfinished_uploads_are_found_and_removed,
            directories_are_created_and_stay_until_removed,
            files_are_renamed,
            files_are_copied,
            unreadable_names_are_refused,
            a_read_only_mount_refuses_every_change,
            attributes_and_links_are_kept,
            headers_are_kept_by_puts_uploads_and_copies,
        );
    };
}

over!(memory, writes as memory_hidden: only_empty_objects_go_with_their_directory);
over!(s3, writes as s3_hidden: only_empty_objects_go_with_their_directory);
over!(erasure, writes as erasure_hidden: only_empty_objects_go_with_their_directory);
over!(remote, writes as remote_hidden: only_empty_objects_go_with_their_directory);

over_writable!(memory as memory_written);
over_writable!(local as local_written);
over_writable!(volume as volume_written);
over_writable!(postgres_volume as postgres_volume_written);
over_writable!(erasure as erasure_written);
over_writable!(s3 as s3_written);
over_writable!(remote as remote_written);
over_writable!(gcs as gcs_written);
over_writable!(azurite as azure_written);
over_writable!(encrypted as encrypted_written);
over_writable!(compressed as compressed_written);
over_writable!(sealed_s3 as sealed_s3_written);
over_writable!(sealed_local as sealed_local_written);

// Encrypted names are shorter than others, are not listed in order, and cannot be written by other tools.
over!(sealed_s3:
    whole_files_and_ranges_read_exactly,
    ranges_beyond_the_end_are_invalid,
    missing_paths_are_not_found,
    a_replaced_version_is_stale_and_the_new_one_is_readable,
    a_deleted_file_is_not_found,
    odd_names_are_kept_byte_for_byte,
    malformed_paths_are_invalid,
    there_are_no_links,
    listings_agree_with_stat,
);

over!(http:
    whole_files_and_ranges_read_exactly,
    ranges_beyond_the_end_are_invalid,
    a_replaced_version_is_stale_and_the_new_one_is_readable,
    a_deleted_file_is_not_found,
    odd_names_are_kept_byte_for_byte,
    malformed_paths_are_invalid,
    there_are_no_links,
    object_uris_are_the_same_through_two_mounts,
);
