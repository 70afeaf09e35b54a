//! Files next to a log that can be rebuilt from it: sparse indexes and producer snapshots.
//!
//! ```text
//! 0  magic    4 bytes, which kind of file
//! 4  version  u16 = 1
//! 6  spare    u16 = 0
//! 8  length   u32, bytes of the body
//! 12 crc32    u32, IEEE, of bytes 0..12 and the body
//! 16 body
//! ```
//!
//! A missing or torn file, or one with a wrong checksum, reads as `None`, and is rebuilt from the batches. If
//! those are deleted, a producer snapshot is the only information left about them, and its loss is damage
//! (see `log/side_files.rs`). An intact file with an unknown magic, version or body is [`Newer`], and is
//! never rebuilt.

use std::io::{self, IoSlice};
use std::path::Path;
use std::sync::Arc;

use bytes::{BufMut, Bytes, BytesMut};
use vltava_protocol::format::Newer;

use crate::disk::{Disk, DiskFile};

pub(crate) const HEADER_BYTES: usize = 16;
const VERSION: u16 = 1;

/// The kind of a side file: its first four bytes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Magic {
    Index,
    Producers,
    CompactedList,
    Manifest,
    RemoteIndex,
}

impl Magic {
    pub(crate) const ALL: [Self; 5] =
        [Self::Index, Self::Producers, Self::CompactedList, Self::Manifest, Self::RemoteIndex];

    pub(crate) fn bytes(self) -> [u8; 4] {
        match self {
            Self::Index => *b"VIDX",
            Self::Producers => *b"VPRD",
            Self::CompactedList => *b"VCPT",
            Self::Manifest => *b"VSNP",
            Self::RemoteIndex => *b"VRIX",
        }
    }
}

/// Adds the header to a body.
pub(crate) fn encode(magic: Magic, body: &[u8]) -> Bytes {
    let mut file = BytesMut::with_capacity(HEADER_BYTES + body.len());
    file.put_slice(&magic.bytes());
    file.put_u16(VERSION);
    file.put_u16(0);
    file.put_u32(u32::try_from(body.len()).expect("side files are bounded by a segment's size"));
    let mut crc = crc32fast::Hasher::new();
    crc.update(&file);
    crc.update(body);
    file.put_u32(crc.finalize());
    file.put_slice(body);
    file.freeze()
}

/// The body of a file. `None` if it is damaged, or of another kind.
pub(crate) fn decode(magic: Magic, file: &Bytes) -> Result<Option<Bytes>, Newer> {
    let Some((header, body)) = intact(file) else { return Ok(None) };
    let Some(found) = Magic::ALL.into_iter().find(|known| header.starts_with(&known.bytes()))
    else {
        return Err(Newer::new(format!("a file of kind {}", header[..4].escape_ascii())));
    };
    let version = u16::from_be_bytes([header[4], header[5]]);
    if version != VERSION || header[6..8] != [0, 0] {
        return Err(Newer::new(format!("a file of format {version}")));
    }
    Ok((found == magic).then_some(body))
}

/// The header and the body of a file whose checksum is correct.
fn intact(file: &Bytes) -> Option<(&[u8; HEADER_BYTES], Bytes)> {
    let header = file.first_chunk::<HEADER_BYTES>()?;
    let [.., l0, l1, l2, l3, c0, c1, c2, c3] = *header;
    let length = u32::from_be_bytes([l0, l1, l2, l3]) as usize;
    let body = file[HEADER_BYTES..].get(..length)?;
    let mut crc = crc32fast::Hasher::new();
    crc.update(&header[..12]);
    crc.update(body);
    (crc.finalize() == u32::from_be_bytes([c0, c1, c2, c3])).then(|| (header, file.slice_ref(body)))
}

/// Writes a side file. An old one is removed first. So after a crash there is the old file, none, or one with
/// a wrong checksum; after an error there is none, if the disk allows it.
pub(crate) fn write(disk: &dyn Disk, path: &Path, file: &Bytes) -> io::Result<Arc<dyn DiskFile>> {
    match disk.remove(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    let created = disk.create(path, file.len() as u64)?;
    created.write_at(0, &[IoSlice::new(file)]).inspect_err(|_| _ = disk.remove(path))?;
    Ok(created)
}

/// Reads the body of a side file, without the map. The error may contain a [`Newer`].
pub(crate) fn read(disk: &dyn Disk, path: &Path, magic: Magic) -> io::Result<Option<Bytes>> {
    let file = match disk.open(path, 0) {
        Ok(file) => file,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(error),
    };
    Ok(decode(magic, &content(&*file)?).map_err(|newer| newer.at(path.display()))?)
}

/// The content of a file, copied.
pub(crate) fn content(file: &dyn DiskFile) -> io::Result<Bytes> {
    let mut content = vec![0; usize::try_from(file.len()?).unwrap_or(usize::MAX)];
    let length = file.read_at(0, &mut content)?;
    content.truncate(length);
    Ok(Bytes::from(content))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_intact_files_of_the_right_kind_are_decoded() {
        let magic = Magic::Index;
        let file = encode(magic, b"the body");
        assert_eq!(decode(magic, &file).unwrap().as_deref(), Some(&b"the body"[..]));
        assert_eq!(decode(Magic::Producers, &file), Ok(None));
        for length in 0..file.len() {
            assert_eq!(decode(magic, &file.slice(..length)), Ok(None), "cut to {length}");
        }
        for position in 0..file.len() {
            let mut bad = file.to_vec();
            bad[position] ^= 0x10;
            assert_eq!(decode(magic, &Bytes::from(bad)), Ok(None), "bit flipped at {position}");
        }
    }
}
