//! Reads the secrets that SQL statements refer to: encryption keys and database addresses.
//!
//! A secret is a file in `secrets.dir`, so the functions of this module block.

use std::fs::File;
use std::io::Read;
use std::path::Path;
use std::sync::Arc;

use vltava_access::Access;
use vltava_access::statements::MissingPermission;
use vltava_metadata::security::{Operation, Resource};
use vltava_sinks::{MySql, Postgres};
use vltava_sql::{DatabaseTable, SECRET_DENIED};
use vltava_streams::{Keys, Sink};

/// The maximum size of a secret.
const SECRET_BYTES_MAX: u64 = 64 << 10;

/// Parses a secret as a list of encryption keys.
pub(super) fn encryption_keys(access: &Access, secret: &str) -> Result<Keys, String> {
    Keys::parse(&load(access, secret)?).map_err(|error| format!("secret {secret}: {error}"))
}

/// Parses a secret as the address of a database, and returns a sink that writes to `table` there.
pub(super) fn database_sink(
    access: &Access,
    secret: &str,
    table: &DatabaseTable,
) -> Result<Arc<dyn Sink>, String> {
    let (address, DatabaseTable { name, key, columns }) = (load(access, secret)?, table);
    let address = address.trim();
    let columns = columns.iter().map(String::as_str);
    let invalid = |error| format!("secret {secret}: {error}");
    match address.split_once("://").map(|(scheme, _)| scheme) {
        Some("postgres" | "postgresql") => {
            Ok(Arc::new(Postgres::at(address).map_err(invalid)?.table(name, key).columns(columns)))
        }
        Some("mysql") => {
            Ok(Arc::new(MySql::at(address).map_err(invalid)?.table(name, key).columns(columns)))
        }
        _ => Err(format!(
            "secret {secret} is not an address that starts with postgres:// or mysql://"
        )),
    }
}

/// Returns the content of a secret, if the caller may use it. An error never contains any of the content.
fn load(access: &Access, name: &str) -> Result<String, String> {
    if !access.metadata().may_use_secret(name) {
        let permission = MissingPermission::to_secret(name);
        access
            .metadata()
            .report_denial(Operation::Read, Resource::Topic(permission.name.as_str().into()));
        return Err(format!("{SECRET_DENIED}: this needs the permission {permission}"));
    }
    let node = access.node_id();
    let directory = access.config().secrets_dir.as_ref();
    let directory = directory.ok_or_else(|| format!("secrets.dir is not set on node {node}"))?;
    read_secret(Path::new(directory), name)
        .map_err(|error| format!("cannot read secret {name} on node {node}: {error}"))
}

#[allow(clippy::disallowed_methods, reason = "operators write these files")]
fn read_secret(directory: &Path, name: &str) -> Result<String, String> {
    if !name.bytes().all(|it| it.is_ascii_alphanumeric() || b"_-".contains(&it)) {
        return Err("a name has only letters, digits, `_` and `-`".to_owned());
    }
    let mut text = String::new();
    let file = File::open(directory.join(name));
    let read = file.and_then(|file| file.take(SECRET_BYTES_MAX + 1).read_to_string(&mut text));
    if read.map_err(|error| error.to_string())? as u64 > SECRET_BYTES_MAX {
        return Err(format!("it has more than {SECRET_BYTES_MAX} bytes"));
    }
    Ok(text)
}

#[cfg(test)]
#[allow(clippy::disallowed_methods, reason = "it acts as the operator")]
mod tests {
    use super::*;

    #[test]
    fn secret_is_a_small_file_in_the_directory() {
        let parent = tempfile::tempdir().unwrap();
        let directory = parent.path().join("secrets");
        std::fs::create_dir(&directory).unwrap();
        let outside = parent.path().join("outside");
        std::fs::write(&outside, "no").unwrap();
        std::fs::write(directory.join("crm"), "yes").unwrap();
        std::fs::write(directory.join("large"), "x".repeat(SECRET_BYTES_MAX as usize + 1)).unwrap();
        assert_eq!(read_secret(&directory, "crm").as_deref(), Ok("yes"));
        for name in ["../outside", outside.to_str().unwrap(), "", "large", "missing"] {
            assert!(read_secret(&directory, name).is_err(), "{name}");
        }
    }
}
