//! Fuzz targets for the bytes that this package reads from other nodes and from the disk.
//!
//! A target must not panic, hang or allocate much memory. A fuzzer rarely guesses a checksum, so the targets compute
//! the checksums themselves.

use std::ops::ControlFlow;
use std::path::Path;
use std::sync::Arc;
use std::{fs, io};

use bytes::{BufMut as _, Bytes};
use durahub_proto::peer::frame::Body;
use durahub_proto::peer::{Frame, Proposal, Request};
use prost::Message as _;

use crate::machine::GroupId;
use crate::metadata::Metadata;
use crate::peer::{Call, Method, SnapshotBody};
use crate::raft::batch::Batch;
use crate::raft::deduplication::SessionTable;
use crate::raft::log_storage::LogStorage;
use crate::raft::state_hash::StateHashChain;
use crate::raft::{codec, network};
use crate::store::log::flusher::Flusher;
use crate::store::memory::MemoryEngine;
use crate::store::segments::SegmentLog;
use crate::store::state::rows::StateRows;
use crate::store::state::snapshot::{self, SnapshotReader};
use crate::store::{FaultHook, KeySpace, KeyValueEngine, keys};
use crate::transport::reassembly::Reassembler;

/// Splits the input into parts. One byte with its length precedes each part.
pub(crate) fn parts(mut input: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || {
        let (length, rest) = input.split_first()?;
        let part;
        (part, input) = rest.split_at(rest.len().min(usize::from(*length)));
        Some(part)
    })
}

/// Reads the frames of a connection. Returns the calls that a node may execute.
///
/// Raft messages are only decoded, because Raft trusts the members to tell the truth.
pub fn peer_frames(input: &[u8]) -> Vec<Call> {
    let (mut reassembler, mut calls) = (Reassembler::default(), Vec::new());
    for frame in parts(input).filter_map(frame) {
        let Ok(message) = reassembler.accept(frame) else { break };
        let Some((_, Body::Request(request))) = message else { continue };
        match request.method() {
            Method::Append | Method::Vote | Method::PreVote | Method::TransferLeader => {
                network::decode_all_messages(&request.data);
            }
            method => {
                calls.push(Call { group: GroupId(request.group), method, payload: request.data });
            }
        }
    }
    calls
}

/// Decodes a frame. A part that begins with 0 is a short form without lengths, which a fuzzer can change more easily:
/// method, group and data. The data of a proposal is only its command.
fn frame(part: &[u8]) -> Option<Frame> {
    let &[0, method, group, ref data @ ..] = part else { return Frame::decode(part).ok() };
    let (method, mut data) = (method.into(), Bytes::copy_from_slice(data));
    if method == Method::Propose as i32 {
        let proposal = Proposal { command: data, system: group > 1, ..Proposal::default() };
        data = proposal.encode_to_vec().into();
    }
    let (group, length) = (u32::from(group % 2), data.len() as u64);
    let request = Request { method, group, length, data, ..Request::default() };
    Some(Frame { call: 1, body: Some(Body::Request(request)) })
}

/// Opens a Raft log with arbitrary records, and a segment file with changed bytes. `directory` must be empty.
pub fn log_records(input: &[u8], directory: &Path) {
    match input.split_first() {
        Some((0, rest)) => damage_segment(rest, directory).expect("the folder is writable"),
        _ => drop(open_log(input)),
    }
}

fn open_log(input: &[u8]) -> io::Result<()> {
    let engine = Arc::new(MemoryEngine::default());
    for part in parts(input) {
        let [kind, index, value @ ..] = part else { continue };
        let key = match kind % 4 {
            0 => keys::pointer(keys::VOTE, 1),
            1 => keys::pointer(keys::PURGED, 1),
            2 => keys::chunk(1, (*index).into(), 0),
            _ => keys::record(1, (*index).into()),
        };
        engine.write(KeySpace::Log, vec![(key, Some(value.to_vec()))])?;
        let _ = Batch::read(Bytes::copy_from_slice(value));
    }
    let flusher = Arc::new(Flusher::start(engine.clone(), FaultHook::new(|_| ()))?);
    let log = LogStorage::open(1, engine, flusher, 100)?;
    log.entries_after(None).map(drop)
}

/// Writes frames and changes bytes of their file. The log must then refuse the file, or contain the first frames.
fn damage_segment(input: &[u8], directory: &Path) -> io::Result<()> {
    let mut parts = parts(input);
    let changes = parts.next().unwrap_or_default();
    let values: Vec<_> = parts.take(12).collect();
    let log = SegmentLog::create(directory, 4096)?;
    for (key, value) in (0_u8..).zip(&values) {
        log.write(vec![(vec![key], Some(value.to_vec()))])?;
        log.sync()?;
    }
    let path = directory.join("0000000001.segment");
    let mut bytes = fs::read(&path)?;
    for [high, low, byte] in changes.as_chunks().0 {
        bytes[usize::from(u16::from_be_bytes([*high, *low])) % 4096] = *byte;
    }
    fs::write(&path, bytes)?;
    let Ok(log) = SegmentLog::open(directory) else { return Ok(()) };
    let mut written = (0_u8..).zip(values);
    log.scan(&[], keys::LOG_END, &mut |key, value| {
        assert_eq!(Some((key[0], value)), written.next(), "the log returns other data");
        Ok(ControlFlow::Continue(()))
    })
}

/// Creates a snapshot with correct checksums. The first part of the input is its applied record, and each further part
/// is a block with one row. If the first byte is 0, the rest of the input is the snapshot itself.
pub fn snapshot_with_checksums(input: &[u8]) -> Vec<u8> {
    if let [0, snapshot @ ..] = input {
        return snapshot.to_vec();
    }
    let mut parts = parts(input);
    let applied = parts.next().unwrap_or_default();
    let mut bytes = [&b"DHSNAP\x01\0"[..], &[0; 20]].concat();
    bytes.put_u32_le(applied.len() as u32);
    bytes.extend(applied);
    bytes.put_u32_le(crc32fast::hash(&bytes));
    let mut rows = 0;
    for block in parts.filter(|block| !block.is_empty()) {
        bytes.put_u32_le(block.len() as u32);
        bytes.put_u32_le(crc32fast::hash(block));
        bytes.extend(block);
        rows += 1;
    }
    bytes.put_u32_le(0);
    bytes.put_u64_le(rows);
    bytes.put_u32_le(crc32fast::hash(&bytes));
    bytes
}

/// Checks and installs a snapshot, and reads the rows that this package interprets.
pub fn snapshots(input: &[u8]) {
    let install = || {
        let body = SnapshotBody::Memory(snapshot_with_checksums(input).into());
        let applied = snapshot::verify(&body)?.applied;
        let _ = codec::decode::<codec::AppliedState>("applied record", &applied);
        let fault = FaultHook::new(|message| panic!("{message}"));
        let rows = StateRows::new(Arc::new(MemoryEngine::default()), 0, fault);
        let mut reader = SnapshotReader::open(&body)?;
        rows.replace(applied.to_vec(), || reader.next_row())?;
        rows.verify(true).expect("the installed rows match their checksum");
        rows.read(Metadata::read);
        SessionTable::load(&rows).and_then(|_| StateHashChain::load(&rows))
    };
    let _ = install();
}
