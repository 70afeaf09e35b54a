//! Lists the files of `ui/` for `console::assets`, which embeds them. So a new page needs no change in Rust.

use std::fmt::Write;
use std::path::{Path, PathBuf};
use std::{env, fs};

type Result<T> = std::result::Result<T, Box<dyn std::error::Error>>;

#[allow(clippy::disallowed_methods, reason = "this file belongs to the build, not to a log")]
fn main() -> Result<()> {
    println!("cargo::rerun-if-changed=ui");
    let mut files = Vec::new();
    list_files(Path::new("ui"), &mut files)?;
    files.sort();

    let mut table = String::from("&[\n");
    for file in &files {
        let name = file.strip_prefix("ui")?.to_str().ok_or("a file name in ui/ is not UTF-8")?;
        let kind = match file.extension().and_then(|extension| extension.to_str()) {
            Some("html") => "HTML",
            Some("js") => "SCRIPT",
            Some("css") => "STYLE",
            Some("svg") => "IMAGE",
            // Documentation, and the backups of editors.
            _ => continue,
        };
        let path = if name == "index.html" { "/".to_owned() } else { format!("/console/{name}") };
        let source = format!("concat!(env!(\"CARGO_MANIFEST_DIR\"), \"/ui/{name}\")");
        writeln!(table, "    ({path:?}, {kind}, include_bytes!({source})),")?;
    }
    table.push_str("]\n");
    fs::write(Path::new(&env::var("OUT_DIR")?).join("ui_files.rs"), table)?;
    Ok(())
}

/// Adds the files below `directory` to `files`, except for hidden ones.
fn list_files(directory: &Path, files: &mut Vec<PathBuf>) -> Result<()> {
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        if entry.file_name().as_encoded_bytes().starts_with(b".") {
            continue;
        }
        if entry.file_type()?.is_dir() {
            list_files(&entry.path(), files)?;
        } else {
            files.push(entry.path());
        }
    }
    Ok(())
}
