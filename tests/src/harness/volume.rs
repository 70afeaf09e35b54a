//! Test file systems, mounted for the duration of a test. Needs root.

use std::io::{BufRead, BufReader, ErrorKind, Write};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use rustix::fs::{FallocateFlags, fallocate};
use tempfile::TempDir;

use super::{Tested, paths, process};

/// The part of an ext4 of up to a gigabyte that contains its journal and its tables.
const METADATA_BYTES: u64 = 32 << 20;
const COMMAND_DEADLINE: Duration = Duration::from_mins(1);
/// `ioctl(fd, EXT4_IOC_SHUTDOWN, &EXT4_GOING_FLAGS_NOLOGFLUSH)`, without unsafe code in this project.
const SHUTDOWN: &str = "import fcntl, os, struct, sys\n\
    fcntl.ioctl(os.open(sys.argv[1], os.O_RDONLY), 0x8004587d, struct.pack('I', 2))";
/// Freezes a file system until standard input ends, which it also does if the test is killed.
const FREEZE: &str =
    r#"fsfreeze --freeze "$0" && echo frozen && { read -r _; fsfreeze --unfreeze "$0"; }"#;

/// A mounted file system; unmounted when dropped.
#[derive(Debug)]
pub struct Volume {
    directory: TempDir,
    /// The arguments of `mount`.
    source: Vec<PathBuf>,
}

impl Volume {
    /// An in-memory file system of this size.
    pub fn tmpfs(bytes: u64) -> Tested<Self> {
        let size = format!("size={bytes}");
        Self::mounted(["-t", "tmpfs", "-o", &size, "tmpfs"].map(PathBuf::from).to_vec())
    }

    /// An ext4 file system in an image in `directory`, which uses only as much space there as was written.
    pub fn ext4(directory: &Path, bytes: u64) -> Tested<Self> {
        let image = directory.join("image");
        let file = std::fs::File::create(&image)?;
        file.set_len(bytes)?;
        let options = "nodiscard,lazy_itable_init=0,lazy_journal_init=0,packed_meta_blocks=1";
        let arguments = ["-q", "-F", "-J", "size=8", "-E", options].map(Path::new);
        run("mkfs.ext4", &[&arguments[..], &[&image]].concat())?;
        // If `directory` fills up later, writes to files fail, but not the journal.
        fallocate(&file, FallocateFlags::empty(), 0, METADATA_BYTES)?;
        Self::mounted(vec!["-o".into(), "loop,errors=continue".into(), image])
    }

    fn mounted(source: Vec<PathBuf>) -> Tested<Self> {
        let directory = paths::fresh("volume")?;
        std::fs::create_dir(directory.path().join("mounted"))?;
        let volume = Self { directory, source };
        volume.mount()?;
        Ok(volume)
    }

    fn mount(&self) -> Tested {
        let path = self.path();
        let arguments: Vec<&Path> =
            self.source.iter().map(PathBuf::as_path).chain([&*path]).collect();
        run("mount", &arguments)
    }

    /// The mount point.
    pub fn path(&self) -> PathBuf {
        self.directory.path().join("mounted")
    }

    /// Fills the remaining space with a file, like another program.
    pub fn fill(&self) -> Tested<PathBuf> {
        let path = self.path().join("filler");
        let mut file = std::fs::File::create(&path)?;
        let block = vec![b'x'; 64 << 10];
        loop {
            match file.write_all(&block) {
                Ok(()) => {}
                Err(error) if error.kind() == ErrorKind::StorageFull => return Ok(path),
                Err(error) => return Err(error.into()),
            }
        }
    }

    /// Removes that file.
    pub fn free(&self, file: &Path) -> Tested {
        Ok(std::fs::remove_file(file)?)
    }

    /// Makes an ext4 turn read-only, as it does after an internal error. Everything written before is on the
    /// disk. Only [`Volume::remount`] makes it writable again.
    pub fn turn_read_only(&self) -> Tested {
        let path = self.path();
        let mut command = Command::new("findmnt");
        command.args(["--noheadings", "--output", "SOURCE"]).arg(&path);
        let device = process::succeed(&mut command, b"", COMMAND_DEADLINE)?.stdout;
        let device = device.trim().strip_prefix("/dev/loop").ok_or("it is no image")?.to_owned();
        run("mount", &["-o".as_ref(), "remount,errors=remount-ro".as_ref(), &path])?;
        run("sync", &["--file-system".as_ref(), &path])?;
        let trigger = format!("/sys/fs/ext4/loop{device}/trigger_fs_error");
        Ok(std::fs::write(trigger, "a test")?)
    }

    /// Shuts an ext4 down without flushing anything, like a power failure. After this, nothing reaches the
    /// disk until [`Volume::remount`].
    pub fn cut_power(&self) -> Tested {
        let mut command = Command::new("python3");
        command.args(["-c", SHUTDOWN]).arg(self.path());
        process::succeed(&mut command, b"", COMMAND_DEADLINE)?;
        Ok(())
    }

    /// Blocks all writes to an ext4 until the result is dropped. The syncs of a file system with its image
    /// there then hang.
    pub fn freeze(&self) -> Tested<Frozen> {
        let mut command = Command::new("sh");
        command.args(["-c", FREEZE]).arg(self.path()).process_group(0);
        let mut frozen = Frozen(command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?);
        let mut line = String::new();
        BufReader::new(frozen.0.stdout.take().ok_or("no pipe")?).read_line(&mut line)?;
        if line.is_empty() { Err("cannot freeze the file system".into()) } else { Ok(frozen) }
    }

    /// Unmounts and mounts it again, which drops the page cache, like a restart of the machine.
    pub fn remount(&self) -> Tested {
        run("umount", &[&self.path()])?;
        self.mount()
    }
}

impl Drop for Volume {
    fn drop(&mut self) {
        // A lazy unmount, because a failed test may have left a broker with open files.
        let _ = run("umount", &["-l".as_ref(), &self.path()]);
    }
}

/// A frozen file system; thawed when dropped.
#[derive(Debug)]
pub struct Frozen(Child);

impl Drop for Frozen {
    fn drop(&mut self) {
        // This closes the shell's standard input first.
        let _ = self.0.wait();
    }
}

fn run(program: &str, arguments: &[&Path]) -> Tested {
    let mut command = Command::new(program);
    process::succeed(command.args(arguments), b"", COMMAND_DEADLINE)?;
    Ok(())
}
