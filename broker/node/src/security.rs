//! Authentication: logins, certificates, and the files that `--secure` creates. Authorization is in
//! [`vltava_metadata::security`].

pub mod login;
pub mod setup;
pub mod tls;
