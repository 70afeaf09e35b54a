//! Encryption on the way to a database, as its address asks for it.

use std::path::PathBuf;

/// How an address asks for it: `tls=public`, or `tls=FILE`.
const PARAMETER: &str = "tls=";
const PUBLIC: &str = "public";

/// Whose certificates a server may show.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Authorities {
    /// Those that browsers know.
    Public,
    /// Those in this file, too, as PEM.
    Of(PathBuf),
}

impl Authorities {
    /// An address without this parameter, and what that says.
    pub(crate) fn split(address: &str) -> (String, Option<Self>) {
        let Some((base, query)) = address.split_once('?') else {
            return (address.to_owned(), None);
        };
        let (asked, rest): (Vec<&str>, Vec<&str>) =
            query.split('&').partition(|parameter| parameter.starts_with(PARAMETER));
        let named = asked.last().and_then(|parameter| parameter.strip_prefix(PARAMETER));
        let authorities = named.map(|name| match name {
            PUBLIC => Self::Public,
            file => Self::Of(file.into()),
        });
        let separator = if rest.is_empty() { "" } else { "?" };
        (format!("{base}{separator}{}", rest.join("&")), authorities)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn address_selects_the_trusted_authorities() {
        let split = |address| Authorities::split(address);
        let of = |file: &str| Some(Authorities::Of(file.into()));
        assert_eq!(split("mysql://a@h/b"), ("mysql://a@h/b".into(), None));
        assert_eq!(split("p://h/b?tls=public"), ("p://h/b".into(), Some(Authorities::Public)));
        assert_eq!(split("p://h/b?x=1&tls=/ca.pem&y=2"), ("p://h/b?x=1&y=2".into(), of("/ca.pem")));
    }
}
