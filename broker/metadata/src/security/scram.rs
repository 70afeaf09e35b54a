//! The server's side of SCRAM (RFC 5802), as a state machine: a message in, a message out.
//!
//! ```text
//! client-first   n,,n=NAME,r=CLIENT_NONCE
//! server-first   r=CLIENT_NONCE SERVER_NONCE,s=SALT,i=ITERATIONS
//! client-final   c=biws,r=CLIENT_NONCE SERVER_NONCE,p=PROOF
//! server-final   v=SIGNATURE
//! ```
//!
//! Unknown users also get a salt and fail only at the end, so that no message reveals
//! whether a user exists.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;

use super::credentials::ScramCredential;
use vltava_protocol::scram::{ScramMechanism, are_equal, xor};

/// The maximum size of a client's first message: a name, a nonce and extensions.
const MESSAGE_BYTES_MAX: usize = 2 << 10;

/// Why a login fails. The reason is not sent to the client.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ScramError {
    #[error("malformed SCRAM message")]
    Malformed,
    #[error("channel binding is not supported")]
    ChannelBinding,
    #[error("the authorization id does not match the user name")]
    AnotherUser,
    #[error("invalid nonce")]
    Nonce,
    #[error("the password is wrong, or the user does not exist")]
    Proof,
}

/// The client's first message.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ClientFirst {
    pub user: String,
    /// `tokenauth=true`: the user is the id of a delegation token.
    pub is_token: bool,
    nonce: String,
    /// The GS2 header before the message. The client's last message repeats it.
    header: String,
    bare: String,
}

impl ClientFirst {
    pub fn parse(message: &[u8]) -> Result<Self, ScramError> {
        Self::read(message, None)
    }

    /// Parses the message of a PostgreSQL client, which has named its user before. Such a client may also
    /// state that it supports channel binding, which is harmless, because the server never offers it.
    pub fn parse_for(user: &str, message: &[u8]) -> Result<Self, ScramError> {
        Self::read(message, Some(user))
    }

    fn read(message: &[u8], named: Option<&str>) -> Result<Self, ScramError> {
        if message.len() > MESSAGE_BYTES_MAX {
            return Err(ScramError::Malformed);
        }
        let message = std::str::from_utf8(message).map_err(|_| ScramError::Malformed)?;
        let (binding, rest) = message.split_once(',').ok_or(ScramError::Malformed)?;
        if !matches!((binding, named), ("n", _) | ("y", Some(_))) {
            return Err(ScramError::ChannelBinding);
        }
        let (authorization, bare) = rest.split_once(',').ok_or(ScramError::Malformed)?;
        let mut fields = bare.split(',');
        let name = fields.next().and_then(|field| field.strip_prefix("n="));
        let user = name.and_then(|name| named.map(str::to_owned).or_else(|| unescaped(name)));
        let user = user.ok_or(ScramError::Malformed)?;
        if !authorization.is_empty() {
            let other = authorization.strip_prefix("a=").and_then(unescaped);
            if other.ok_or(ScramError::Malformed)? != user {
                return Err(ScramError::AnotherUser);
            }
        }
        let nonce = fields.next().and_then(|field| field.strip_prefix("r="));
        let nonce = nonce.filter(|nonce| is_nonce(nonce)).ok_or(ScramError::Malformed)?;
        Ok(Self {
            is_token: fields.any(|field| field == "tokenauth=true"),
            user,
            nonce: nonce.to_owned(),
            header: format!("{binding},{authorization},"),
            bare: bare.to_owned(),
        })
    }

    /// Returns the response, and the exchange that expects the client's last message. For an unknown user,
    /// `credential` is made up.
    pub fn respond(
        self,
        mechanism: ScramMechanism,
        credential: ScramCredential,
        is_known: bool,
        server_nonce: &str,
    ) -> (String, ScramExchange) {
        let salt = STANDARD.encode(&credential.salt.0);
        let nonce = &self.nonce;
        let iterations = credential.iterations;
        let challenge = format!("r={nonce}{server_nonce},s={salt},i={iterations}");
        let exchange = ScramExchange {
            first: self,
            mechanism,
            credential,
            is_known,
            server_nonce: server_nonce.to_owned(),
            challenge: challenge.clone(),
        };
        (challenge, exchange)
    }
}

/// An exchange that waits for the client's proof.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ScramExchange {
    first: ClientFirst,
    mechanism: ScramMechanism,
    credential: ScramCredential,
    is_known: bool,
    server_nonce: String,
    challenge: String,
}

impl ScramExchange {
    /// The name that the client has given. It is not verified.
    pub fn user(&self) -> &str {
        &self.first.user
    }

    /// Checks the client's last message. Returns the user, and the signature that proves that the server
    /// has the user's credential.
    pub fn finish(self, message: &[u8]) -> Result<(String, String), ScramError> {
        let message = std::str::from_utf8(message).map_err(|_| ScramError::Malformed)?;
        let (without_proof, proof) = message.rsplit_once(",p=").ok_or(ScramError::Malformed)?;
        let mut fields = without_proof.split(',');
        let header = fields.next().and_then(|field| field.strip_prefix("c="));
        if header != Some(&STANDARD.encode(&self.first.header)) {
            return Err(ScramError::ChannelBinding);
        }
        let nonce = fields.next().and_then(|field| field.strip_prefix("r="));
        let nonce = nonce.ok_or(ScramError::Malformed)?;
        // librdkafka up to 2.5.3 repeats its own nonce (confluentinc/librdkafka#4895).
        let is_ours = nonce
            .strip_suffix(&self.server_nonce)
            .is_some_and(|own| own == self.first.nonce || own == self.first.nonce.repeat(2));
        if !is_ours {
            return Err(ScramError::Nonce);
        }
        let proof = STANDARD.decode(proof).map_err(|_| ScramError::Malformed)?;
        let signed = format!("{},{},{without_proof}", self.first.bare, self.challenge);
        let Self { mechanism, credential, .. } = &self;
        let signature = mechanism.sign(&credential.stored_key.0, signed.as_bytes());
        if proof.len() != signature.len() {
            return Err(ScramError::Proof);
        }
        let client_key = xor(&proof, &signature);
        let is_proven = are_equal(&mechanism.hash(&client_key), &credential.stored_key.0);
        if !is_proven || !self.is_known {
            return Err(ScramError::Proof);
        }
        let signature = mechanism.sign(&credential.server_key.0, signed.as_bytes());
        Ok((self.first.user, format!("v={}", STANDARD.encode(signature))))
    }
}

/// Printable ASCII without commas.
fn is_nonce(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_graphic())
}

/// Decodes a name in which `=2C` is a comma and `=3D` an equals sign.
fn unescaped(text: &str) -> Option<String> {
    let mut name = String::with_capacity(text.len());
    let mut parts = text.split('=');
    name.push_str(parts.next()?);
    for part in parts {
        let (character, rest) = match part.split_at_checked(2)? {
            ("2C", rest) => (',', rest),
            ("3D", rest) => ('=', rest),
            _ => return None,
        };
        name.push(character);
        name.push_str(rest);
    }
    (!name.is_empty()).then_some(name)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The example of RFC 7677.
    #[test]
    fn exchange_matches_the_rfc_example() {
        let first = ClientFirst::parse(b"n,,n=user,r=rOprNGfwEbeRWgbNEkqO").unwrap();
        let mechanism = ScramMechanism::Sha256;
        let salt = STANDARD.decode("W22ZaJ0SNY7soEsUEjb6gQ==").unwrap();
        let salted = mechanism.salted_password("pencil", &salt, 4096);
        let credential = ScramCredential::new(mechanism, &salted, salt, 4096);
        let nonce = "%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0";
        let (challenge, exchange) = first.respond(mechanism, credential, true, nonce);
        assert_eq!(
            challenge,
            "r=rOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0,s=W22ZaJ0SNY7soEsUEjb6gQ==,i=4096"
        );
        let last = "c=biws,r=rOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0,\
                    p=dHzbZapWIk4jUhN+Ute9ytag9zjfMHgsqmmiz7AndVQ=";
        let unknown = ScramExchange { is_known: false, ..exchange.clone() };
        assert_eq!(unknown.finish(last.as_bytes()), Err(ScramError::Proof));
        let (user, proof) = exchange.finish(last.as_bytes()).unwrap();
        assert_eq!(user, "user");
        assert_eq!(proof, "v=6rriTRBi23WpRR/wtup+mMhUZUn/dB5nLTJRsjl95G4=");
    }

    #[test]
    fn first_messages_are_read_strictly() {
        let user = |message: &str| ClientFirst::parse(message.as_bytes()).map(|it| it.user);
        assert_eq!(user("n,,n=a=2Cb=3Dc,r=x").as_deref(), Ok("a,b=c"));
        assert_eq!(user("n,a=a,n=a,r=x,tokenauth=true").as_deref(), Ok("a"));
        for (message, error) in [
            ("", ScramError::Malformed),
            ("y,,n=a,r=x", ScramError::ChannelBinding),
            ("p=tls-unique,,n=a,r=x", ScramError::ChannelBinding),
            ("n,a=b,n=a,r=x", ScramError::AnotherUser),
            ("n,,n=a", ScramError::Malformed),
            ("n,,n=,r=x", ScramError::Malformed),
            ("n,,n=a=2cb,r=x", ScramError::Malformed),
            ("n,,r=x,n=a", ScramError::Malformed),
        ] {
            assert_eq!(user(message), Err(error), "{message}");
        }
    }

    #[test]
    fn wrong_nonce_is_rejected() {
        let first = || ClientFirst::parse(b"n,,n=a,r=mine").unwrap();
        let mechanism = ScramMechanism::Sha512;
        let salted = mechanism.salted_password("p", b"s", 4096);
        let credential = ScramCredential::new(mechanism, &salted, b"s".to_vec(), 4096);
        let (challenge, exchange) = first().respond(mechanism, credential, true, "yours");
        let try_nonce = |nonce: &str| {
            let without_proof = format!("c=biws,r={nonce}");
            let signed = format!("n=a,r=mine,{challenge},{without_proof}");
            let key = mechanism.client_key(&salted);
            let signature = mechanism.sign(&mechanism.hash(&key), signed.as_bytes());
            let proof = STANDARD.encode(xor(&key, &signature));
            let last = format!("{without_proof},p={proof}");
            exchange.clone().finish(last.as_bytes()).map(|(user, _)| user)
        };
        assert_eq!(try_nonce("mineyours").as_deref(), Ok("a"));
        assert_eq!(try_nonce("minemineyours").as_deref(), Ok("a"), "as old clients do");
        for nonce in ["mine", "yours", "mineyour", "other-yours", "mineminemineyours"] {
            assert_eq!(try_nonce(nonce), Err(ScramError::Nonce), "{nonce}");
        }
    }
}
