//! The records of TLS 1.3 (RFC 8446, 5), with the keys that rustls has agreed on.
//!
//! rustls copies each byte twice at both ends, and reads its socket 4 KiB at a time. Here a record is sealed from the
//! block into the buffer of one large write. It is opened within the buffer of one large read, and
//! copied from there while it is in the CPU's cache.
//!
//! One thing is added to TLS: a node may announce in a record that so many **raw** bytes follow it, outside of any
//! record. Nothing here protects those. They are sealed pages, or data that both ends want without encryption.
//!
//! Keys are never updated: a connection is closed long before they are [worn out](RETIRE_AFTER).

#[cfg(any(test, fuzzing))]
pub(super) mod against_rustls;

use std::cell::RefCell;
use std::fmt;
use std::io;
use std::ops::Range;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use aws_lc_rs::aead::{AES_128_GCM, AES_256_GCM, CHACHA20_POLY1305};
use rustls::{AlertDescription, ConnectionTrafficSecrets};
use tokio::io::{AsyncRead, ReadBuf};

use crate::tls::cipher::{AeadKey, NONCE_LEN, TAG_LEN, ring_is_faster};

/// Number of records in one direction after which a client stops using a connection. A node closes it after twice as
/// many.
// AES-GCM is safe for 2^24.5 records of one key (RFC 8446, 5.5), and rustls updates its keys after 2^24.
pub(super) const RETIRE_AFTER: u64 = 1 << 22;

/// The most data in one record, in bytes.
pub(super) const MAX_DATA: usize = 16 << 10;

/// Length of a record's header in bytes: type, version and length.
pub(super) const HEADER_LEN: usize = 5;

/// The most bytes behind a header.
const MAX_BODY: usize = MAX_DATA + 256;

/// Bytes that sealing adds to the data: header, content type and tag.
const OVERHEAD: usize = HEADER_LEN + 1 + TAG_LEN;

/// Length of a full record in bytes.
const MAX_RECORD: usize = MAX_DATA + OVERHEAD;

/// Number of full records in a buffer.
const RECORDS: usize = 8;

/// Length of a buffer in bytes, with room for a head and the checksums.
const BUFFER_LEN: usize = RECORDS * MAX_RECORD + 4096;

/// The most unused buffers that a thread keeps.
const MAX_SPARE: usize = 4;

// Content types.
const ALERT: u8 = 21;
const HANDSHAKE: u8 = 22;
const DATA: u8 = 23;
/// Our own content type: the number of raw bytes that follow the record, as a u32.
const RAW_BYTES: u8 = 240;

/// The handshake message that rustls may send after the handshake.
const NEW_SESSION_TICKET: u8 = 4;

thread_local! {
    /// Unused buffers. Connections have one only while it has bytes, so the same few stay in the CPU's cache.
    static SPARE: RefCell<Vec<Box<[u8]>>> = const { RefCell::new(Vec::new()) };
}

/// The key of one direction, and the number of its next record.
pub(super) struct RecordKey {
    key: AeadKey,
    iv: [u8; NONCE_LEN],
    sequence: u64,
}

impl RecordKey {
    /// Continues with the secrets that rustls has handed out.
    ///
    /// # Errors
    /// If they are of a cipher that Millpond does not offer.
    pub(super) fn new((sequence, secrets): (u64, ConnectionTrafficSecrets)) -> io::Result<Self> {
        let unusable = || invalid("the cipher is not supported");
        let of_aws_lc = AeadKey::of_aws_lc;
        let (key, iv) = match &secrets {
            ConnectionTrafficSecrets::Aes128Gcm { key, iv } if ring_is_faster() => {
                (AeadKey::of_ring(&ring::aead::AES_128_GCM, key.as_ref()), iv)
            }
            ConnectionTrafficSecrets::Aes128Gcm { key, iv } => {
                (of_aws_lc(&AES_128_GCM, key.as_ref()), iv)
            }
            ConnectionTrafficSecrets::Aes256Gcm { key, iv } => {
                (of_aws_lc(&AES_256_GCM, key.as_ref()), iv)
            }
            ConnectionTrafficSecrets::Chacha20Poly1305 { key, iv } => {
                (of_aws_lc(&CHACHA20_POLY1305, key.as_ref()), iv)
            }
            _ => return Err(unusable()),
        };
        Ok(Self {
            key: key.ok_or_else(unusable)?,
            iv: iv.as_ref().try_into().map_err(|_| unusable())?,
            sequence,
        })
    }

    /// Returns the nonce of the next record, and counts that record.
    fn next_nonce(&mut self) -> [u8; NONCE_LEN] {
        let mut nonce = self.iv;
        for (byte, number) in nonce[4..].iter_mut().zip(self.sequence.to_be_bytes()) {
            *byte ^= number;
        }
        self.sequence += 1;
        nonce
    }
}

// Leaves the key out.
millpond_proto::debug_fields!(RecordKey { sequence });

/// A buffer that is borrowed from the thread's spare ones. Empty while none is.
#[derive(Default)]
struct Buffer(Box<[u8]>);

impl Buffer {
    /// Returns the buffer, and borrows one first if there is none.
    fn borrow(&mut self) -> &mut [u8] {
        if self.0.is_empty() {
            let spare = SPARE.with_borrow_mut(Vec::pop);
            self.0 = spare.unwrap_or_else(|| vec![0; BUFFER_LEN].into());
        }
        &mut self.0
    }

    /// Gives the buffer back, if there is one.
    fn give_back(&mut self) {
        let buffer = std::mem::take(&mut self.0);
        SPARE.with_borrow_mut(|spare| {
            if !buffer.is_empty() && spare.len() < MAX_SPARE {
                spare.push(buffer);
            }
        });
    }
}

/// Leaves the bytes out.
impl fmt::Debug for Buffer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Buffer").field(&self.0.len()).finish()
    }
}

/// Seals data, and collects the records for one write.
#[derive(Debug)]
pub(super) struct RecordSealer {
    key: RecordKey,
    buffer: Buffer,
    len: usize,
}

impl RecordSealer {
    pub(super) fn new(key: RecordKey) -> Self {
        Self {
            key,
            buffer: Buffer::default(),
            len: 0,
        }
    }

    /// Returns the number of records so far.
    pub(super) const fn records(&self) -> u64 {
        self.key.sequence
    }

    /// Seals as much of `data` as there is room for, and returns the rest.
    pub(super) fn seal<'d>(&mut self, mut data: &'d [u8]) -> io::Result<&'d [u8]> {
        while !data.is_empty() {
            let (now, later) = data.split_at(data.len().min(MAX_DATA));
            if !self.seal_record(now, DATA)? {
                break;
            }
            data = later;
        }
        Ok(data)
    }

    /// Seals the record that announces `len` raw bytes. Returns `false` if there is no room.
    pub(super) fn announce_raw(&mut self, len: u32) -> io::Result<bool> {
        self.seal_record(&len.to_be_bytes(), RAW_BYTES)
    }

    /// Seals one record with this content type. Returns `false` if there is no room.
    fn seal_record(&mut self, content: &[u8], kind: u8) -> io::Result<bool> {
        let end = self.len + content.len() + OVERHEAD;
        let Some(record) = self.buffer.borrow().get_mut(self.len..end) else {
            return Ok(false);
        };
        let (header, body) = write_header(record);
        let context = (self.key.next_nonce(), header);
        (self.key.key.seal(context, (content, kind), body)).ok_or_else(cannot_seal)?;
        self.len = end;
        Ok(true)
    }

    /// Returns the records that are to be sent.
    pub(super) fn sealed(&self) -> &[u8] {
        &self.buffer.0[..self.len]
    }

    /// Forgets the records, which were sent.
    pub(super) fn clear(&mut self) {
        self.len = 0;
        self.buffer.give_back();
    }
}

/// Reads the data in the records of `socket`. No byte of a record is returned before it is verified. After an error,
/// every read fails.
#[derive(Debug)]
pub(super) struct RecordReader<S> {
    socket: S,
    key: RecordKey,
    buffer: Buffer,
    /// The part of the buffer with records that were not opened yet. The last one may be incomplete.
    sealed: Range<usize>,
    /// The part of the buffer with verified data or raw bytes that were not read yet.
    opened: Range<usize>,
    /// The number of announced raw bytes that were not read yet. `None` if the peer may send none.
    raw_left: Option<usize>,
    has_failed: bool,
}

impl<S: AsyncRead + Unpin> RecordReader<S> {
    /// Returns the reader of `socket`, whose next byte begins a record.
    pub(super) fn new(socket: S, key: RecordKey) -> Self {
        Self {
            socket,
            key,
            buffer: Buffer::default(),
            sealed: 0..0,
            opened: 0..0,
            raw_left: None,
            has_failed: false,
        }
    }

    /// Lets the peer announce raw bytes, which are returned in their place among the data.
    pub(super) const fn accept_raw(&mut self) {
        self.raw_left = Some(0);
    }

    /// Returns the number of records so far.
    pub(super) const fn records(&self) -> u64 {
        self.key.sequence
    }

    /// Fills `into` from the buffer, as far as that has complete records.
    fn deliver(&mut self, into: &mut ReadBuf<'_>) -> io::Result<()> {
        while into.remaining() > 0 {
            if !self.opened.is_empty() {
                let len = self.opened.len().min(into.remaining());
                into.put_slice(&self.buffer.0[self.opened.start..][..len]);
                self.opened.start += len;
                continue;
            }
            if let Some(left @ 1..) = &mut self.raw_left {
                if self.sealed.is_empty() {
                    break;
                }
                let len = self.sealed.len().min(*left);
                self.opened = self.sealed.start..self.sealed.start + len;
                self.sealed.start += len;
                *left -= len;
                continue;
            }
            let Some(len) = complete_record(&self.buffer.0[self.sealed.clone()])? else {
                break;
            };
            self.open(len)?;
        }
        Ok(())
    }

    /// Opens the next record, which has `len` bytes, where it is.
    // The ciphers write only to initialised memory, which the final place is not.
    fn open(&mut self, len: usize) -> io::Result<()> {
        let start = self.sealed.start;
        self.sealed.start += len;
        let (header, body) = self.buffer.0[start..][..len].split_at_mut(HEADER_LEN);
        let nonce = self.key.next_nonce();
        let text = self.key.key.open_in_place((nonce, header), body);
        let text = text.ok_or_else(|| invalid("a record was changed on the way"))?;
        if let (Some(left), &[a, b, c, d, RAW_BYTES]) = (&mut self.raw_left, &*text) {
            *left = u32::from_be_bytes([a, b, c, d]) as usize;
            return Ok(());
        }
        let len = data_len(text)?;
        self.opened = start + HEADER_LEN..start + HEADER_LEN + len;
        Ok(())
    }

    /// Receives bytes behind the incomplete record in the buffer. Returns their number, 0 at the end of the connection.
    fn poll_receive(&mut self, context: &mut Context<'_>) -> Poll<io::Result<usize>> {
        let buffer = self.buffer.borrow();
        buffer.copy_within(self.sealed.clone(), 0);
        self.sealed = 0..self.sealed.len();
        let mut free = ReadBuf::new(&mut buffer[self.sealed.end..]);
        ready!(Pin::new(&mut self.socket).poll_read(context, &mut free))?;
        self.sealed.end += free.filled().len();
        Poll::Ready(Ok(free.filled().len()))
    }

    /// Fills some of `into`, or nothing at the end of the connection.
    fn poll_data(
        &mut self,
        context: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = into.filled().len();
        loop {
            self.deliver(into)?;
            let is_done = into.filled().len() > before || into.remaining() == 0;
            if is_done {
                return Poll::Ready(Ok(()));
            }
            // Raw bytes go straight to their place, unless a record could come with them.
            if let Some(left) = self
                .raw_left
                .as_mut()
                .filter(|left| **left >= into.remaining())
            {
                ready!(Pin::new(&mut self.socket).poll_read(context, into))?;
                *left -= into.filled().len() - before;
                return Poll::Ready(Ok(()));
            }
            if ready!(self.poll_receive(context))? == 0 {
                return Poll::Ready(Ok(()));
            }
        }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for RecordReader<S> {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        if this.has_failed {
            return Poll::Ready(Err(io::ErrorKind::ConnectionAborted.into()));
        }
        let read = this.poll_data(context, into);
        this.has_failed = matches!(read, Poll::Ready(Err(_)));
        if this.sealed.is_empty() && this.opened.is_empty() {
            this.sealed = 0..0;
            this.buffer.give_back();
        }
        read
    }
}

/// Writes the header of a `record` of data. Returns it, and the rest of the record.
fn write_header(record: &mut [u8]) -> (&[u8], &mut [u8]) {
    let (header, body) = record.split_at_mut(HEADER_LEN);
    let [high, low] = (body.len() as u16).to_be_bytes();
    header.copy_from_slice(&[DATA, 3, 3, high, low]);
    (header, body)
}

fn cannot_seal() -> io::Error {
    invalid("a record cannot be sealed")
}

/// Returns the number of bytes that follow the record's `header`.
///
/// # Errors
/// If TLS does not allow so many.
pub(super) fn body_len([.., high, low]: [u8; HEADER_LEN]) -> io::Result<usize> {
    match usize::from(u16::from_be_bytes([high, low])) {
        len @ ..=MAX_BODY => Ok(len),
        _ => Err(invalid("a record is too long")),
    }
}

/// Returns the length of the encrypted record at the start of `bytes`; `None` if it is incomplete.
fn complete_record(bytes: &[u8]) -> io::Result<Option<usize>> {
    let Some(header) = bytes.first_chunk() else {
        return Ok(None);
    };
    let body = body_len(*header)?;
    if header[0] != DATA || body <= TAG_LEN {
        return Err(invalid("a record is not encrypted"));
    }
    // Padding counts as data (RFC 8446, 5.4).
    if HEADER_LEN + body > MAX_RECORD {
        return Err(invalid("a record is too long"));
    }
    Ok(Some(HEADER_LEN + body).filter(|len| *len <= bytes.len()))
}

/// Returns the length of the data at the start of an opened record: 0 for a session ticket, which is ignored.
///
/// # Errors
/// For an alert, and for every other message.
fn data_len(opened: &[u8]) -> io::Result<usize> {
    // Zeros may follow the content type, as padding.
    let len = opened.iter().rposition(|byte| *byte != 0).unwrap_or(0);
    match (opened[len], &opened[..len]) {
        (DATA, _) => Ok(len),
        (HANDSHAKE, [NEW_SESSION_TICKET, ..]) => Ok(0),
        (ALERT, [_, description]) => {
            let alert = rustls::Error::AlertReceived(AlertDescription::from(*description));
            Err(io::Error::new(io::ErrorKind::InvalidData, alert))
        }
        _ => Err(invalid("a record has an unexpected type")),
    }
}

/// Returns the error for a breach of the protocol.
fn invalid(why: &'static str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("TLS: {why}"))
}

#[cfg(test)]
mod tests {
    use futures::executor::block_on;
    use proptest::prelude::*;
    use tokio::io::AsyncReadExt as _;

    use super::*;

    /// Returns a key of ring or of AWS-LC. Each opens the records of the other.
    fn key(of_ring: bool) -> RecordKey {
        let key = match of_ring {
            true => AeadKey::of_ring(&ring::aead::AES_128_GCM, &[7; 16]),
            false => AeadKey::of_aws_lc(&AES_128_GCM, &[7; 16]),
        };
        RecordKey {
            key: key.unwrap(),
            iv: [9; NONCE_LEN],
            sequence: 0,
        }
    }

    /// Returns the records of `writes`, whose number chooses the library.
    fn seal(writes: &[&[u8]]) -> Vec<u8> {
        let (mut sealer, mut wire) = (
            RecordSealer::new(key(writes.len().is_multiple_of(2))),
            Vec::new(),
        );
        for mut data in writes.iter().copied() {
            while !data.is_empty() {
                data = sealer.seal(data).unwrap();
                wire.extend_from_slice(sealer.sealed());
                sealer.clear();
            }
        }
        wire
    }

    #[test]
    fn raw_bytes_keep_their_place_and_need_the_readers_consent() {
        let raw: Vec<u8> = (0..300_000_u32).map(|n| (n % 251) as u8).collect();
        for len in [0, 1, 5000, 300_000] {
            let mut sealer = RecordSealer::new(key(false));
            sealer.seal(b"head").unwrap();
            assert!(sealer.announce_raw(len as u32).unwrap());
            let mut wire = [sealer.sealed(), &raw[..len]].concat();
            sealer.clear();
            sealer.seal(b"tail").unwrap();
            wire.extend(sealer.sealed());
            for step in [1, 1000, 70_001, 400_000] {
                let mut reader = RecordReader::new(&wire[..], key(false));
                reader.accept_raw();
                let (mut all, mut some) = (Vec::new(), vec![0; step]);
                while let read @ 1.. = block_on(reader.read(&mut some)).unwrap() {
                    all.extend_from_slice(&some[..read]);
                }
                assert!(
                    all == [b"head", &raw[..len], b"tail"].concat(),
                    "{len} by {step}"
                );
            }
            assert!(open(&wire[..], 1000).1.is_some());
        }
    }

    /// Returns the first record of a connection, with any `content`: data, their type, and padding.
    fn record_of(content: &[u8]) -> Vec<u8> {
        let header = [DATA, 3, 3, 0, (content.len() + TAG_LEN) as u8];
        let (mut key, mut body) = (key(false), vec![0; content.len() + TAG_LEN]);
        let (context, (last, data)) = (
            (key.next_nonce(), &header[..]),
            content.split_last().unwrap(),
        );
        key.key.seal(context, (data, *last), &mut body).unwrap();
        [&header[..], &body].concat()
    }

    /// Reads `wire` in steps of `step` bytes, which also chooses the library. Returns the data before its end or its first error, and that error.
    fn open(wire: impl AsyncRead + Unpin, step: usize) -> (Vec<u8>, Option<io::Error>) {
        let mut reader = RecordReader::new(wire, key(step.is_multiple_of(2)));
        let (mut all, mut some) = (Vec::new(), vec![0; step]);
        loop {
            match block_on(reader.read(&mut some)) {
                Ok(0) => return (all, None),
                Ok(len) => all.extend_from_slice(&some[..len]),
                Err(error) => {
                    assert!(block_on(reader.read(&mut some)).is_err());
                    return (all, Some(error));
                }
            }
        }
    }

    proptest! {
        #[test]
        fn data_arrive_whatever_the_sizes_of_writes_packets_and_reads(
            lens in prop::collection::vec(0usize..200_000, 1..4),
            cut in any::<prop::sample::Index>(),
            step in prop_oneof![100usize..300_000, Just(MAX_DATA), Just(MAX_DATA + 1)],
        ) {
            // Zeros look like padding, and 23 like a content type.
            let pattern = [0, 0, DATA, 1, 0].repeat(40_000);
            let writes: Vec<&[u8]> = lens.iter().map(|len| &pattern[..*len]).collect();
            let wire = seal(&writes);
            let (first, second) = wire.split_at(cut.index(wire.len() + 1));
            let (data, error) = open(first.chain(second), step);
            prop_assert!(error.is_none() && data == writes.concat());
        }

        #[test]
        fn a_changed_bit_ends_the_data_before_its_record(
            at in any::<prop::sample::Index>(),
            bit in 0..8,
            step in prop_oneof![Just(1000), Just(100_000)],
        ) {
            let sent = vec![5; 3 * MAX_DATA];
            let mut wire = seal(&[&sent]);
            let at = at.index(wire.len());
            wire[at] ^= 1_u8 << bit;
            let (data, _) = open(&wire[..], step);
            prop_assert!(data.len() <= at / (MAX_DATA + OVERHEAD) * MAX_DATA);
            prop_assert!(sent.starts_with(&data));
        }
    }

    #[test]
    fn a_repeated_record_is_refused() {
        let twice = seal(&[b"once"]).repeat(2);
        let (data, error) = open(&twice[..], 4);
        assert!(data == b"once" && error.is_some());
    }

    #[test]
    fn padding_and_tickets_are_skipped_and_other_messages_refused() {
        let opened = |content: &[u8]| {
            let (data, error) = open(&record_of(content)[..], 100);
            (data, error.map(|error| error.to_string()))
        };
        assert_eq!(opened(&[1, 0, DATA, 0, 0]), (vec![1, 0], None));
        assert_eq!(opened(&[NEW_SESSION_TICKET, 0, HANDSHAKE]), (vec![], None));
        assert!(opened(&[2, 48, ALERT]).1.unwrap().contains("UnknownCA"));
        let key_update = [24, 0, 0, 1, 0, HANDSHAKE];
        for content in [&key_update[..], &[0, 0], &[0]] {
            assert!(opened(content).1.is_some(), "{content:?}");
        }
        let only_a_tag = [&[DATA, 3, 3, 0, TAG_LEN as u8][..], &[0; TAG_LEN]].concat();
        assert!(open(&only_a_tag[..], 100).1.is_some());
    }
}
