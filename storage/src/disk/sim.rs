//! An in-memory disk that can crash, tear writes, lose unsynced data, fill up and fail.
//!
//! Everything depends only on seeds and the number of operations. So a failing history can be repeated, and a
//! test can make every single operation of a history fail in turn. Time is not simulated: tests read the cost
//! from the counters.
//!
//! [`SimDisk::power_cut`] keeps synced data and a random part of the rest, in sectors of 512 bytes.
//! [`SimDisk::crash`] also keeps the page cache, like the death of a process. Both return a new disk; all
//! handles of the old one return errors from then on.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind, IoSlice};
use std::ops::Range;
use std::path::{Component, Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;

use self::medium::{Copier, DirNode, FileContent, FileNode, Node, Rng};
use super::pacer::Pacer;
use super::{Disk, DiskFile, untried};

mod medium;

/// The error of a failing operation.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Fault {
    /// No space is left (`ENOSPC`).
    Full,
    /// The device failed (`EIO`).
    Io,
}

impl Fault {
    fn error(self) -> io::Error {
        // Linux's numbers, so that `kind()` is the same as for a real disk.
        io::Error::from_raw_os_error(match self {
            Self::Full => 28,
            Self::Io => 5,
        })
    }
}

/// Which operation fails, and how.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct FaultPlan {
    /// The number of the operation, as counted by [`SimDisk::op_count`] from 0.
    pub op: u64,
    /// The error.
    pub fault: Fault,
    /// How much of a failing write still takes effect, in 1/256 of its length: 0 is nothing, 256 everything.
    pub written: u16,
    /// Whether all later operations fail too, until [`SimDisk::heal`].
    pub lasting: bool,
    /// Whether operations that need no space still succeed, as on a full disk.
    pub spares_roomless: bool,
}

impl FaultPlan {
    /// A single operation fails without any effect.
    pub fn once(op: u64, fault: Fault) -> Self {
        Self { op, fault, written: 0, lasting: false, spares_roomless: false }
    }

    /// All operations fail from this one on, which may be a torn write.
    pub fn from(op: u64, fault: Fault) -> Self {
        Self { op, fault, written: 128, lasting: true, spares_roomless: false }
    }

    /// The disk is full from this operation on: operations that create or extend a file fail. The first one
    /// is a short write.
    pub fn full(op: u64) -> Self {
        Self { spares_roomless: true, ..Self::from(op, Fault::Full) }
    }
}

/// An operation with an injected failure.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Failed {
    /// `create`, `write`, `sync` …
    pub what: &'static str,
    /// The affected file or directory.
    pub path: PathBuf,
}

/// The operations of a disk so far.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct DiskCost {
    /// Operations that change something: create, write, sync, sync of a directory, rename, remove.
    pub ops: u64,
    pub bytes_written: u64,
    /// Syncs of files and directories.
    pub syncs: u64,
}

#[derive(Debug, Default)]
struct State {
    dead: bool,
    cost: DiskCost,
    plan: Option<FaultPlan>,
    failed: Vec<Failed>,
    /// The most bytes in all files together.
    space: Option<u64>,
    /// No descriptor is available.
    has_no_descriptor: bool,
}

/// The simulated disk. A clone is another handle for the same disk.
#[derive(Clone)]
pub struct SimDisk {
    seed: u64,
    state: Arc<Mutex<State>>,
    root: DirNode,
    pacer: Arc<Pacer>,
}

impl std::fmt::Debug for SimDisk {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("SimDisk").field("state", &self.state).finish_non_exhaustive()
    }
}

impl SimDisk {
    /// An empty disk. The seed affects every later [`SimDisk::power_cut`].
    pub fn new(seed: u64) -> Self {
        Self { seed, state: Arc::default(), root: DirNode::default(), pacer: Arc::default() }
    }

    /// Cuts the power: synced data survives, and a random part of the rest. This disk is dead afterwards.
    #[must_use]
    pub fn power_cut(&self, seed: u64) -> Self {
        let mut rng = Rng::new(self.seed ^ seed.rotate_left(32));
        self.state.lock().dead = true;
        let root = Arc::new(Mutex::new(self.root.lock().power_cut(&mut rng)));
        Self { seed: rng.roll(), state: self.fresh_state(), root, pacer: Arc::default() }
    }

    /// Crashes the process: the whole page cache survives, synced or not. This disk is dead afterwards.
    #[must_use]
    pub fn crash(&self) -> Self {
        self.state.lock().dead = true;
        self.fork()
    }

    /// Drops the pages whose sync has failed, so that reads return the old content on the medium.
    pub fn drop_lost_pages(&self) {
        fn walk(dir: &DirNode) {
            for node in dir.lock().entries.values() {
                match node {
                    Node::Dir(dir) => walk(dir),
                    Node::File(file) => file.lock().forget_cached(0..u64::MAX),
                }
            }
        }
        walk(&self.root);
    }

    /// An independent copy of the disk: healthy, and with counters at zero.
    #[must_use]
    pub fn fork(&self) -> Self {
        let root = Copier::default().dir(&self.root);
        Self { seed: self.seed, state: self.fresh_state(), root, pacer: Arc::default() }
    }

    fn fresh_state(&self) -> Arc<Mutex<State>> {
        let space = self.state.lock().space;
        Arc::new(Mutex::new(State { space, ..State::default() }))
    }

    /// Plans a failure, which replaces any other.
    pub fn fail(&self, plan: FaultPlan) {
        self.state.lock().plan = Some(plan);
    }

    /// Whether a planned failure is still to come, or lasting.
    pub fn has_fault(&self) -> bool {
        let state = self.state.lock();
        state.plan.is_some_and(|plan| plan.lasting || plan.op >= state.cost.ops)
    }

    /// Ends the current failure and cancels planned ones.
    pub fn heal(&self) {
        self.state.lock().plan = None;
    }

    /// Limits the bytes in all files together; `None` for no limit.
    pub fn set_space(&self, space: Option<u64>) {
        self.state.lock().space = space;
    }

    /// Sets whether opening files and directories fails with `EMFILE`. Open files still work.
    pub fn take_descriptors(&self, are_gone: bool) {
        self.state.lock().has_no_descriptor = are_gone;
    }

    fn take_descriptor(&self) -> io::Result<()> {
        let has_none = self.state.lock().has_no_descriptor;
        if has_none { Err(io::Error::from_raw_os_error(24)) } else { Ok(()) }
    }

    /// Flips one bit of a file on the medium. Returns whether the position exists.
    pub fn corrupt(&self, path: &Path, position: u64) -> bool {
        self.file(path).is_ok_and(|file| file.lock().corrupt(position))
    }

    /// Every file with its current content.
    pub fn tree(&self) -> BTreeMap<PathBuf, Bytes> {
        fn walk(dir: &DirNode, path: &Path, tree: &mut BTreeMap<PathBuf, Bytes>) {
            for (name, node) in &dir.lock().entries {
                let path = path.join(name);
                match node {
                    Node::Dir(dir) => walk(dir, &path, tree),
                    Node::File(file) => {
                        tree.insert(path, Bytes::copy_from_slice(file.lock().bytes()));
                    }
                }
            }
        }
        let mut tree = BTreeMap::new();
        walk(&self.root, Path::new(""), &mut tree);
        tree
    }

    /// The operations so far.
    pub fn cost(&self) -> DiskCost {
        self.state.lock().cost
    }

    /// The number of operations that changed something or tried to, which is the number of the next one.
    pub fn op_count(&self) -> u64 {
        self.cost().ops
    }

    /// The injected failures so far, in order.
    pub fn failed(&self) -> Vec<Failed> {
        self.state.lock().failed.clone()
    }

    fn check_alive(&self) -> io::Result<()> {
        if self.state.lock().dead { Err(io::Error::other("the disk is gone")) } else { Ok(()) }
    }

    /// Counts an operation. `Err` if it must fail, with the part that is still written, in 1/256.
    fn begin(
        &self,
        what: &'static str,
        path: &Path,
        needs_room: bool,
    ) -> Result<(), (u16, io::Error)> {
        let mut state = self.state.lock();
        if state.dead {
            return Err((0, io::Error::other("the disk is gone")));
        }
        let op = state.cost.ops;
        state.cost.ops += 1;
        let Some(plan) = state.plan.filter(|plan| needs_room || !plan.spares_roomless) else {
            return Ok(());
        };
        let is_first = plan.op == op;
        if is_first || plan.lasting && plan.op < op {
            state.failed.push(Failed { what, path: path.to_owned() });
            return Err((if is_first { plan.written } else { 0 }, plan.fault.error()));
        }
        Ok(())
    }

    fn change(&self, what: &'static str, path: &Path) -> io::Result<()> {
        let needs_room = what == "create";
        self.begin(what, path, needs_room).map_err(|(_, error)| error)
    }

    fn dir(&self, path: &Path) -> io::Result<DirNode> {
        let mut dir = self.root.clone();
        for name in names(path)? {
            let next = match dir.lock().entries.get(&name) {
                Some(Node::Dir(next)) => next.clone(),
                Some(Node::File(_)) => return Err(ErrorKind::NotADirectory.into()),
                None => return Err(not_found(path)),
            };
            dir = next;
        }
        Ok(dir)
    }

    /// The directory of a path, and the file name.
    fn parent(&self, path: &Path) -> io::Result<(DirNode, String)> {
        let name = names(path)?.pop().ok_or(ErrorKind::InvalidInput)?;
        let dir = self.dir(path.parent().unwrap_or(Path::new("")))?;
        Ok((dir, name))
    }

    fn file(&self, path: &Path) -> io::Result<FileNode> {
        let (dir, name) = self.parent(path)?;
        let dir = dir.lock();
        match dir.entries.get(&name) {
            Some(Node::File(file)) => Ok(file.clone()),
            Some(Node::Dir(_)) => Err(ErrorKind::IsADirectory.into()),
            None => Err(not_found(path)),
        }
    }

    /// How many bytes the files may still grow in total.
    fn room(&self) -> u64 {
        fn used(dir: &DirNode) -> u64 {
            let size = |node: &Node| match node {
                Node::File(file) => file.lock().len(),
                Node::Dir(dir) => used(dir),
            };
            dir.lock().entries.values().map(size).sum()
        }
        let space = self.state.lock().space;
        space.map_or(u64::MAX, |space| space.saturating_sub(used(&self.root)))
    }
}

impl Disk for SimDisk {
    fn is_tight(&self) -> bool {
        let space = self.state.lock().space;
        space.is_some_and(|space| self.room() < space / 10)
    }

    fn free_bytes(&self) -> u64 {
        self.room()
    }

    fn pacer(&self) -> Option<&Pacer> {
        Some(&self.pacer)
    }

    fn create(&self, path: &Path, capacity: u64) -> io::Result<Arc<dyn DiskFile>> {
        self.take_descriptor()?;
        self.change("create", path)?;
        let (dir, name) = self.parent(path)?;
        let mut dir = dir.lock();
        if dir.entries.contains_key(&name) {
            return Err(ErrorKind::AlreadyExists.into());
        }
        let content = FileNode::default();
        dir.link(&name, Node::File(content.clone()));
        Ok(Arc::new(SimFile { disk: self.clone(), path: path.to_owned(), content, capacity }))
    }

    fn open(&self, path: &Path, capacity: u64) -> io::Result<Arc<dyn DiskFile>> {
        self.check_alive()?;
        self.take_descriptor()?;
        let content = self.file(path)?;
        let capacity = capacity.max(content.lock().len());
        Ok(Arc::new(SimFile { disk: self.clone(), path: path.to_owned(), content, capacity }))
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.change("remove", path)?;
        self.file(path)?;
        let (dir, name) = self.parent(path)?;
        dir.lock().unlink(&name);
        Ok(())
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.change("rename", from)?;
        let (dir, from_name) = self.parent(from)?;
        let (to_dir, to_name) = self.parent(to)?;
        if !Arc::ptr_eq(&dir, &to_dir) {
            return Err(ErrorKind::InvalidInput.into());
        }
        if dir.lock().rename(&from_name, &to_name) { Ok(()) } else { Err(not_found(from)) }
    }

    fn hard_link(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.change("create", to)?;
        let content = self.file(from)?;
        let (dir, name) = self.parent(to)?;
        let mut dir = dir.lock();
        if dir.entries.contains_key(&name) {
            return Err(ErrorKind::AlreadyExists.into());
        }
        dir.link(&name, Node::File(content));
        Ok(())
    }

    fn create_dir(&self, path: &Path) -> io::Result<()> {
        self.change("create", path)?;
        let mut dir = self.root.clone();
        for name in names(path)? {
            let next = match dir.lock().entries.get(&name) {
                Some(Node::Dir(next)) => Some(next.clone()),
                Some(Node::File(_)) => return Err(ErrorKind::NotADirectory.into()),
                None => None,
            };
            dir = next.unwrap_or_else(|| {
                let next = DirNode::default();
                dir.lock().link(&name, Node::Dir(next.clone()));
                next
            });
        }
        Ok(())
    }

    fn remove_dir(&self, path: &Path) -> io::Result<()> {
        fn empty(dir: &DirNode) {
            let mut dir = dir.lock();
            let entries: Vec<(String, Node)> =
                dir.entries.iter().map(|(name, node)| (name.clone(), node.clone())).collect();
            for (name, node) in entries {
                if let Node::Dir(child) = node {
                    empty(&child);
                }
                dir.unlink(&name);
            }
        }
        self.change("remove", path)?;
        match self.dir(path) {
            Ok(dir) => empty(&dir),
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
            Err(error) => return Err(error),
        }
        let (parent, name) = self.parent(path)?;
        parent.lock().unlink(&name);
        Ok(())
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        self.check_alive()?;
        match self.dir(dir) {
            Ok(dir) => Ok(dir.lock().entries.keys().cloned().collect()),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(Vec::new()),
            Err(error) => Err(error),
        }
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        self.take_descriptor().map_err(untried)?;
        self.change("sync", dir)?;
        self.dir(dir)?.lock().sync();
        self.state.lock().cost.syncs += 1;
        Ok(())
    }
}

/// The components of a path, which must be plain and relative.
fn names(path: &Path) -> io::Result<Vec<String>> {
    let name = |part: Component<'_>| match part {
        Component::Normal(name) => name.to_str().map(str::to_owned),
        _ => None,
    };
    let names: Option<_> = path.components().map(name).collect();
    names.ok_or_else(|| ErrorKind::InvalidInput.into())
}

fn not_found(path: &Path) -> io::Error {
    io::Error::new(ErrorKind::NotFound, path.display().to_string())
}

/// An open file of a simulated disk.
struct SimFile {
    disk: SimDisk,
    path: PathBuf,
    content: FileNode,
    capacity: u64,
}

impl std::fmt::Debug for SimFile {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("SimFile").field("path", &self.path).finish_non_exhaustive()
    }
}

impl SimFile {
    fn write_some(&self, position: u64, parts: &[IoSlice<'_>], mut length: u64) -> u64 {
        let mut some = Vec::with_capacity(parts.len());
        let mut written = 0;
        for part in parts {
            let take = length.min(part.len() as u64);
            some.push(&part[..take as usize]);
            length -= take;
            written += take;
        }
        self.content.lock().write(position, &some);
        self.disk.state.lock().cost.bytes_written += written;
        written
    }
}

impl DiskFile for SimFile {
    fn write_at(&self, position: u64, parts: &[IoSlice<'_>]) -> io::Result<()> {
        let length: u64 = parts.iter().map(|part| part.len() as u64).sum();
        let end = super::check_write(position, length, self.capacity)?;
        let size = self.content.lock().len();
        if let Err((written, error)) = self.disk.begin("write", &self.path, end > size) {
            self.write_some(position, parts, length * u64::from(written) / 256);
            return Err(error);
        }
        let room = self.disk.room();
        if end.saturating_sub(size) > room {
            let fits = (size + room).saturating_sub(position);
            self.write_some(position, parts, fits.min(length));
            let failed = Failed { what: "write", path: self.path.clone() };
            self.disk.state.lock().failed.push(failed);
            return Err(Fault::Full.error());
        }
        self.write_some(position, parts, length);
        Ok(())
    }

    fn read_at(&self, position: u64, buffer: &mut [u8]) -> io::Result<usize> {
        self.disk.check_alive()?;
        let content = self.content.lock();
        let bytes = content.bytes();
        let start = (position.min(bytes.len() as u64)) as usize;
        let end = (start + buffer.len()).min(bytes.len());
        buffer[..end - start].copy_from_slice(&bytes[start..end]);
        Ok(end - start)
    }

    fn sync(&self) -> io::Result<()> {
        if let Err((_, error)) = self.disk.begin("sync", &self.path, false) {
            self.content.lock().sync_failed();
            return Err(error);
        }
        self.content.lock().sync();
        self.disk.state.lock().cost.syncs += 1;
        Ok(())
    }

    fn start_write_back(&self, _: Range<u64>) {
        // Unsynced bytes may survive a power cut anyway.
    }

    fn finish_write_back(&self, _: Range<u64>) -> io::Result<()> {
        self.content.lock().write_back();
        Ok(())
    }

    fn forget_cached(&self, range: Range<u64>) {
        self.content.lock().forget_cached(range);
    }

    fn len(&self) -> io::Result<u64> {
        self.disk.check_alive()?;
        Ok(self.content.lock().len())
    }

    fn slice(&self, range: Range<u64>) -> io::Result<Bytes> {
        self.disk.check_alive()?;
        let content: &FileContent = &self.content.lock();
        super::check_slice(&range, content.len(), self.capacity)?;
        Ok(Bytes::copy_from_slice(&content.bytes()[range.start as usize..range.end as usize]))
    }
}

#[cfg(test)]
mod tests;
