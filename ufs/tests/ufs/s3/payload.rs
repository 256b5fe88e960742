//! Tests of what protects written data on its way to the store: the signature and a checksum.

use millpond_s3_fixture::Quirk;

use super::*;

async fn put(ufs: &dyn Ufs) -> Result<(), UfsError> {
    let (data, none) = (Bytes::from_static(b"data"), Attributes::default());
    ufs.put("f", data, &none, &Condition::Any).await.map(drop)
}

/// Writes a file in one part.
async fn upload(ufs: &dyn Ufs) -> Result<(), UfsError> {
    let upload = ufs.upload("f", &Attributes::default(), false).await?;
    upload.part(0, 0, Bytes::from_static(b"data")).await?;
    upload.complete(4, &Condition::Any).await.map(drop)
}

fn assert_written(s3: &S3Fixture) {
    assert_eq!(s3.object("lake", "f").unwrap().content.read(0, 9), "data");
}

#[tokio::test]
async fn a_store_that_refuses_unsigned_data_gets_signed_data() {
    // Only with "true" is data unsigned over HTTP.
    for (option, repeated) in [("auto", 0), ("false", 0), ("true", 1)] {
        let (s3, ufs) = mount(&[("unsigned_payload", option)]).await;
        s3.quirks().add(Quirk::NoUnsignedPayloads);
        for expected in [1 + repeated, 1] {
            s3.reset_counters();
            put(&*ufs).await.unwrap();
            assert_eq!(s3.counters().requests, expected, "{option}");
        }
        assert_written(&s3);

        let (s3, ufs) = mount(&[("unsigned_payload", option)]).await;
        s3.quirks().add(Quirk::NoUnsignedPayloads);
        s3.reset_counters();
        upload(&*ufs).await.unwrap();
        // The beginning, a part, the completion, and a HEAD for the modification time.
        assert_eq!(s3.counters().requests, 4 + repeated, "{option}");
        assert_written(&s3);
    }
}

#[tokio::test]
async fn unsigned_data_that_is_damaged_on_its_way_is_refused_and_sent_again() {
    let (s3, ufs) = mount(&[("unsigned_payload", "true")]).await;
    s3.faults().damage_next(1);
    put(&*ufs).await.unwrap();
    assert_written(&s3);
    s3.delete("lake", "f");
    s3.faults().damage_next(1);
    upload(&*ufs).await.unwrap();
    assert_written(&s3);
    assert_eq!(s3.counters().errors_injected, 2);

    let (s3, ufs) = mount(&[("unsigned_payload", "true"), ("max_retries", "0")]).await;
    s3.faults().damage_next(2);
    for refused in [put(&*ufs).await, upload(&*ufs).await] {
        let error = refused.unwrap_err();
        assert!(error.to_string().contains("BadDigest"), "{error}");
    }
    assert!(s3.object("lake", "f").is_none());
}
