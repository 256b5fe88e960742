//! The names of the shards of a model.

use super::super::model_names::ShardNames;

#[test]
fn the_shards_of_a_model_lead_to_each_other() {
    for pattern in [
        "/m/model-#-of-000163.safetensors",
        "/m/pytorch_model-#-of-00010.bin",
        "/m/Q4_K_M-#-of-00010.gguf",
    ] {
        let (names, number) = ShardNames::of(&pattern.replace('#', "00009")).unwrap();
        assert_eq!(names.path(number + 1), pattern.replace('#', "00010"));
    }
}

#[test]
fn data_sets_and_other_numbers_are_no_shards_of_a_model() {
    for path in [
        "/model/train-00001-of-00010.safetensors",
        "/m/model_outputs-00001-of-00010.parquet",
        "/m/tokens-1-of-2.bin",
        "/1-of-2/model.pt",
        "/model-best-of-3.pt",
        "/model-1-of-many.pt",
        "/model-3-of-2.pt",
        "/model-99999999999-of-99999999999.pt",
    ] {
        assert_eq!(ShardNames::of(path), None, "{path}");
    }
}
