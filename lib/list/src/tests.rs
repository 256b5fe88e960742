//! Lists as people save them.

use super::*;

fn read(bytes: &[u8]) -> Result<Vec<(u64, String)>, ListError> {
    let mut list = ListReader::new(unpack(Cursor::new(bytes.to_vec()))?)?;
    let rows = std::iter::from_fn(|| list.next_row().transpose());
    rows.map(|row| row.map(|it| (it.line, it.path))).collect()
}

fn utf16(text: &str) -> Vec<u8> {
    text.encode_utf16().flat_map(u16::to_le_bytes).collect()
}

#[test]
fn every_form_gives_the_same_paths_with_their_lines() {
    let etag = "0cc175b9c0f1b6a831c399e269772661";
    let forms: [(Vec<u8>, [u64; 2]); 11] = [
        ("key size.txt\nVögel/a, b".into(), [1, 2]),
        (
            "\u{feff}key size.txt\r\n\r\n\"Vögel/a, b\"\r\n".into(),
            [1, 3],
        ),
        ("# path size\rkey size.txt\rVögel/a, b\r".into(), [2, 3]),
        ("key size.txt\0Vögel/a, b\0".into(), [1, 2]),
        ("path\nkey size.txt\n\"Vögel/a, b\"".into(), [2, 3]),
        (
            "size;Path\r\n1;key size.txt\r\n;Vögel/a, b\r\n".into(),
            [2, 3],
        ),
        (
            "sep=:\nlabel:path\n0:key size.txt\n1:Vögel/a, b".into(),
            [3, 4],
        ),
        (
            format!("key size.txt,{etag},1\n\"Vögel/a, b\",{etag},2").into(),
            [1, 2],
        ),
        (utf16("\u{feff}key size.txt\r\nVögel/a, b"), [1, 2]),
        (
            zstd::encode_all("key size.txt\nVögel/a, b".as_bytes(), 0).unwrap(),
            [1, 2],
        ),
        // The end of the first line lies in two buffers.
        (
            format!("{}\r\nkey size.txt\r\nVögel/a, b", "#".repeat(8191)).into(),
            [2, 3],
        ),
    ];
    for (n, (bytes, [first, second])) in forms.into_iter().enumerate() {
        let expected = [
            (first, "key size.txt".into()),
            (second, "Vögel/a, b".into()),
        ];
        assert_eq!(read(&bytes).unwrap(), expected, "form {n}");
    }
}

#[test]
fn a_line_keeps_what_its_reader_may_need() {
    for line in ["a.tar\t0\t4096", "./path", "a\\b ", "a,b,1"] {
        assert_eq!(read(line.as_bytes()).unwrap(), [(1, line.to_owned())]);
    }
}

#[test]
fn an_unknown_encoding_or_separator_is_named() {
    let cases: [(&[u8], &str); 8] = [
        (b"a\nV\xf6gel", "line 2 is not UTF-8, and its byte 0xF6"),
        (b"path,label\r\na,0\r\nV\xf6gel,1", "Windows-1252"),
        (&utf16("path\na"), "UTF-16 without a byte order mark"),
        (b"PK\x03\x04\x14\0 and a long rest", "a workbook"),
        (b"path size etag\na 1 b", "the separator ' '"),
        (b"path,a;key\n", "may be ',' or ';'"),
        (b"path,size\n,1", "line 2: it has no path"),
        (&vec![b'x'; 2 << 20], "over 1 MiB"),
    ];
    for (bytes, cause) in cases {
        let error = read(bytes).unwrap_err().to_string();
        assert!(error.contains(cause), "{cause}: {error}");
    }
}
