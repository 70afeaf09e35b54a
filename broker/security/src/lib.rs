//! Authentication: logins, certificates, and the files that `--secure` creates. Authorization is in
//! [`vltava_metadata::security`].

pub mod authority;
mod files;
pub mod guesses;
pub mod issued;
mod logged_in;
pub mod login;
pub mod oauth;
pub mod secrets;
pub mod setup;
pub mod tls;
