//! `vltava log dump`: shows the contents of files in a data directory. `vltava log repair` (`repair.rs`)
//! truncates damaged logs, and `vltava log salvage` (`salvage.rs`) writes their records to a topic.
//!
//! The broker may be running or not. Files are recognized by their first bytes, not by their names: segments
//! (`logs/*/*.log`), indexes (`*.index`, `*.remote`), producer snapshots (`*.producers`) and write-ahead
//! files (`wal/*`).
//!
//! A torn tail is reported but is no error, because an append in progress looks the same. Damage and
//! data of a newer version set the exit status to 1.

mod json;
mod repair;
mod salvage;
mod segment;
mod side;
mod wal;

use std::io::{IsTerminal, Write};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use clap::{Args, Subcommand};
use json::{Entry, FileEntry};
use vltava_findings::text::{plural, printable};
use vltava_protocol::format::Newer;
use vltava_storage::paths::parse_wal_file_name;
use vltava_storage::segment_header::{HeaderError, SegmentHeader};

use super::CommandError;
use super::output::json_text;
use super::progress::Progress;

/// `vltava log`.
#[derive(Debug, Subcommand)]
pub enum LogCommand {
    /// Show the contents of files in a data directory.
    #[command(after_help = "Examples:
  vltava log dump vltava-data/logs/*/*.log
  vltava log dump --records --json vltava-data/logs/*/*.log
  vltava log dump vltava-data/wal/*")]
    Dump(DumpArgs),
    /// Show the damaged logs of a stopped broker, and truncate them to their intact part (--accept-loss).
    #[command(after_help = "Examples:
  vltava log repair --data-dir /var/lib/vltava
  vltava log repair --data-dir /var/lib/vltava --accept-loss PLAN")]
    Repair(repair::RepairArgs),
    /// Write the committed records of an abandoned replica to a topic, with their keys, headers and
    /// timestamps. Records of aborted and open transactions are left out. The files stay unchanged.
    #[command(after_help = "Examples:
  vltava log salvage vltava-data/abandoned/orders-0-1003      # counts the records, and writes none
  vltava log salvage vltava-data/abandoned/orders-0-1003 --from-offset 4200 --topic orders")]
    Salvage(salvage::SalvageArgs),
}

/// `vltava log dump`.
#[derive(Debug, Args)]
pub struct DumpArgs {
    /// Files to show.
    #[arg(required = true)]
    files: Vec<PathBuf>,
    /// Also show the records of each batch.
    #[arg(long)]
    records: bool,
    /// With --records, also show the password hashes of users.
    #[arg(long, requires = "records")]
    secrets: bool,
    /// Print JSON, one object per line.
    #[arg(long)]
    json: bool,
}

/// What is shown of records.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Shown {
    None,
    /// All but secrets.
    Records,
    Everything,
}

/// An entry of a file, as text and as JSON.
struct Line<'a> {
    text: String,
    json: Entry<'a>,
}

impl Line<'_> {
    /// Adds to the text only.
    fn add(&mut self, text: &str) {
        self.text.push_str(text);
    }
}

/// Prints the entries of one file.
struct Printer<'a> {
    out: &'a mut dyn Write,
    file: &'a Path,
    json: bool,
    damages: usize,
    has_newer: bool,
    progress: &'a mut Progress,
    /// Bytes of the files before this one.
    before: u64,
}

impl Printer<'_> {
    fn print(&mut self, line: &Line<'_>) -> Result<(), CommandError> {
        if !self.json {
            return self.text(&line.text);
        }
        let entry = FileEntry { file: self.file.display().to_string(), entry: &line.json };
        writeln!(self.out, "{}", json_text(&entry)).map_err(CommandError::output)
    }

    fn text(&mut self, text: &str) -> Result<(), CommandError> {
        let written = text.lines().try_for_each(|line| writeln!(self.out, "{}", printable(line)));
        written.map_err(CommandError::output)
    }

    /// Reports the progress in the file.
    fn at(&mut self, position: usize) {
        self.progress.at(self.before + position as u64);
    }

    /// Reports damage: invalid data that a crash cannot have caused.
    fn damage(&mut self, position: u64, what: &str) -> Result<(), CommandError> {
        self.damages += 1;
        self.print(&Line {
            text: format!("  {position:>10}  DAMAGED {what}"),
            json: Entry::Damage { position, error: what },
        })
    }

    /// Reports intact data that this build cannot read.
    fn newer(&mut self, position: u64, newer: &Newer) -> Result<(), CommandError> {
        self.has_newer = true;
        self.print(&Line {
            text: format!("  {position:>10}  NEWER {newer}"),
            json: Entry::Newer { position, error: &newer.to_string() },
        })
    }
}

/// Runs the subcommand.
pub fn run(command: &LogCommand) -> Result<(), CommandError> {
    let args = match command {
        LogCommand::Dump(args) => args,
        LogCommand::Repair(args) => return repair::run(args),
        LogCommand::Salvage(args) => return crate::run(salvage::run(args)),
    };
    let stdout = std::io::stdout();
    let size = |file: &PathBuf| std::fs::metadata(file).map_or(0, |file| file.len());
    // A progress bar would mix with the lines on a terminal.
    let mut progress = if stdout.is_terminal() {
        Progress::none()
    } else {
        Progress::bytes(args.files.iter().map(size).sum())
    };
    let mut damages = 0;
    let mut has_newer = false;
    let mut before = 0;
    let shown = match (args.records, args.secrets) {
        (_, true) => Shown::Everything,
        (true, false) => Shown::Records,
        (false, false) => Shown::None,
    };
    let mut out = std::io::BufWriter::new(stdout.lock());
    for file in &args.files {
        let content = std::fs::read(file)
            .map_err(|error| CommandError::Io { what: file.display().to_string(), error })?;
        let json = args.json;
        let bytes = content.len() as u64;
        let progress = &mut progress;
        let mut printer =
            Printer { out: &mut out, file, json, damages: 0, has_newer, progress, before };
        dump(&mut printer, &content.into(), shown)?;
        damages += printer.damages;
        has_newer = printer.has_newer;
        before += bytes;
    }
    drop(progress);
    out.flush().map_err(CommandError::output)?;
    if damages > 0 {
        return Err(CommandError::Failed(format!("found damage in {}", plural(damages, "place"))));
    }
    if has_newer {
        return Err(CommandError::failed(Newer::new("some of the data")));
    }
    Ok(())
}

fn dump(printer: &mut Printer<'_>, content: &Bytes, shown: Shown) -> Result<(), CommandError> {
    if !printer.json {
        let title = format!("{} ({})", printer.file.display(), plural(content.len(), "byte"));
        printer.text(&title)?;
    }
    if is_write_ahead(printer.file, content) {
        return wal::dump(printer, content);
    }
    if content.is_empty() {
        let text = "  empty: created in advance for the next segment".to_owned();
        return printer.print(&Line { text, json: Entry::Empty });
    }
    match SegmentHeader::decode(content) {
        Ok(header) => segment::dump(printer, &header, content, shown),
        Err(HeaderError::NotASegment) if side::dump(printer, content)? => Ok(()),
        Err(HeaderError::NotASegment) => {
            let damage = "not a log file, or its header is damaged";
            segment::dump_without_header(printer, damage, content, shown)
        }
        Err(HeaderError::Newer(newer)) => printer.newer(0, &newer),
        Err(error @ HeaderError::Damaged) => {
            segment::dump_without_header(printer, &error.to_string(), content, shown)
        }
    }
}

/// After a crash, a write-ahead file may start with anything, so its name counts, too.
fn is_write_ahead(file: &Path, content: &Bytes) -> bool {
    let name = file.file_name().and_then(|name| name.to_str());
    content.starts_with(b"VWAL") || name.and_then(parse_wal_file_name).is_some()
}

#[cfg(test)]
mod tests;
