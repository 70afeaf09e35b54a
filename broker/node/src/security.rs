//! Authentication: logins, certificates, and the files that `--secure` creates. Authorization is in
//! [`vltava_metadata::security`].

mod logged_in;
pub mod login;
pub mod oauth;
pub mod setup;
pub mod tls;
