//! The client's message of OAUTHBEARER (RFC 7628, section 3.1). `^A` is the byte 1.
//!
//! ```text
//! n,[a=NAME],^Aauth=Bearer TOKEN^A[KEY=VALUE^A]…^A
//! ```
//!
//! The other pairs are extensions (KIP-342). They are not signed, so they are ignored.

/// The server's challenge to a token that it rejects (section 3.2.2). It is the same for all reasons.
pub const INVALID_TOKEN: &str = r#"{"status":"invalid_token"}"#;

/// A token that is not verified yet.
pub struct Bearer {
    pub token: String,
    /// The user that the client claims to be, with `,` and `=` escaped.
    authorization: Option<String>,
}

impl std::fmt::Debug for Bearer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Bearer").finish_non_exhaustive()
    }
}

impl Bearer {
    pub(super) fn parse(message: &[u8]) -> Option<Self> {
        let message = std::str::from_utf8(message).ok()?.strip_suffix("\x01\x01")?;
        let (authorization, pairs) = message.strip_prefix("n,")?.split_once(",\x01")?;
        let authorization = match authorization {
            "" => None,
            named => Some(named.strip_prefix("a=")?.to_owned()),
        };
        let mut token = None;
        for pair in pairs.split('\x01') {
            let (key, value) = pair.split_once('=')?;
            if key == "auth" {
                let (scheme, value) = value.split_once(' ')?;
                if !scheme.eq_ignore_ascii_case("bearer") || token.replace(value).is_some() {
                    return None;
                }
            }
        }
        Some(Self { token: token?.trim_start_matches(' ').to_owned(), authorization })
    }

    /// Whether the client claims to be nobody else than the user of its token.
    pub fn is_for(&self, user: &str) -> bool {
        let escaped = || user.replace('=', "=3D").replace(',', "=2C");
        self.authorization.as_ref().is_none_or(|claimed| *claimed == escaped())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn message_has_one_token_and_no_other_user() {
        for (message, is_accepted) in [
            ("n,,^auth=Bearer t^^", true),
            ("n,,^host=h^auth=bearer  t^traceId=a=b c^^", true),
            ("n,a=a=2Cb=3D,^auth=Bearer t^^", true),
            ("n,a=admin,^auth=Bearer t^^", false),
            ("n,a=,^auth=Bearer t^^", false),
            ("p=tls-unique,,^auth=Bearer t^^", false),
            ("n,,^auth=Bearer t^auth=Bearer t^^", false),
            ("n,,^auth=Basic t^^", false),
            ("n,,^auth=Bearer t^", false),
            ("n,,^auth=Bearer t^x^^", false),
            ("n,,^^", false),
            ("^", false),
        ] {
            let bearer = Bearer::parse(message.replace('^', "\x01").as_bytes());
            let token = bearer.filter(|it| it.is_for("a,b=")).map(|it| it.token);
            assert_eq!(token.as_deref(), is_accepted.then_some("t"), "{message}");
        }
    }
}
