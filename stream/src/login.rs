//! How a node proves to brokers who it is: SASL with PLAIN (RFC 4616) or SCRAM (RFC 5802 and 7677).

use std::num::NonZeroU32;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use ring::{digest, hmac, pbkdf2};

/// Rounds that a broker may ask for, so that it cannot keep the node busy. Kafka has 4096 by default and allows 16384.
const MAX_ROUNDS: u32 = 1 << 20;

/// How the password is proved.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mechanism {
    /// The password itself is sent.
    Plain,
    /// The password is not sent.
    ScramSha256,
    /// The same with a longer digest.
    ScramSha512,
}

/// Who the node is.
#[derive(Clone, PartialEq, Eq)]
pub struct Login {
    /// How the password is proved.
    pub mechanism: Mechanism,
    /// The user.
    pub user: String,
    /// The password.
    pub password: String,
}

impl std::fmt::Debug for Login {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} by {}", self.user, self.mechanism.name())
    }
}

/// The broker does not know the password, or does not follow the protocol.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the broker's answer to the login is wrong: {0}")]
pub struct WrongAnswer(&'static str);

/// A login by SCRAM that has begun.
pub struct Scram<'l> {
    login: &'l Login,
    /// The first message without its header.
    first: String,
    nonce: String,
}

impl Mechanism {
    /// Returns the name that Kafka has for it.
    pub fn name(self) -> &'static str {
        match self {
            Self::Plain => "PLAIN",
            Self::ScramSha256 => "SCRAM-SHA-256",
            Self::ScramSha512 => "SCRAM-SHA-512",
        }
    }
}

impl Login {
    /// Returns the only message of PLAIN.
    pub fn plain(&self) -> String {
        format!("\0{}\0{}", self.user, self.password)
    }

    /// Begins a login by SCRAM. The nonce must be new each time.
    pub fn scram(&self, nonce: &[u8]) -> Scram<'_> {
        let nonce = STANDARD.encode(nonce);
        let user = self.user.replace('=', "=3D").replace(',', "=2C");
        Scram { login: self, first: format!("n={user},r={nonce}"), nonce }
    }
}

impl Scram<'_> {
    /// Returns the first message.
    pub fn first(&self) -> String {
        format!("n,,{}", self.first)
    }

    /// Returns the second message, and how the broker must answer it.
    ///
    /// # Errors
    /// If the broker's first answer is none.
    pub fn second(&self, answer: &str) -> Result<(String, String), WrongAnswer> {
        let field = |name: &str| answer.split(',').find_map(|field| field.strip_prefix(name));
        let nonce = field("r=").filter(|nonce| nonce.starts_with(&self.nonce));
        let nonce = nonce.ok_or(WrongAnswer("it has the wrong nonce"))?;
        let salt =
            field("s=").and_then(|salt| STANDARD.decode(salt).ok()).ok_or(WrongAnswer("it has no salt"))?;
        let rounds = field("i=")
            .and_then(|rounds| rounds.parse().ok())
            .filter(|rounds: &NonZeroU32| rounds.get() <= MAX_ROUNDS);
        let rounds = rounds.ok_or(WrongAnswer("it has no iteration count"))?;

        let (kdf, mac, hash) = match self.login.mechanism {
            Mechanism::ScramSha512 => (pbkdf2::PBKDF2_HMAC_SHA512, hmac::HMAC_SHA512, &digest::SHA512),
            _ => (pbkdf2::PBKDF2_HMAC_SHA256, hmac::HMAC_SHA256, &digest::SHA256),
        };
        let mut salted = vec![0; hash.output_len()];
        pbkdf2::derive(kdf, rounds, &salt, self.login.password.as_bytes(), &mut salted);
        let sign = |key: &[u8], text: &str| hmac::sign(&hmac::Key::new(mac, key), text.as_bytes());
        let client_key = sign(&salted, "Client Key");
        // `biws` is the header `n,,` in Base64.
        let end = format!("c=biws,r={nonce}");
        let all = format!("{},{answer},{end}", self.first);
        let signature = sign(digest::digest(hash, client_key.as_ref()).as_ref(), &all);
        let proof: Vec<u8> = client_key.as_ref().iter().zip(signature.as_ref()).map(|(a, b)| a ^ b).collect();
        let expected = sign(sign(&salted, "Server Key").as_ref(), &all);
        Ok((format!("{end},p={}", STANDARD.encode(proof)), format!("v={}", STANDARD.encode(expected))))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The example of RFC 7677.
    #[test]
    fn scram_is_that_of_the_standard() {
        let login = Login {
            mechanism: Mechanism::ScramSha256,
            user: "user".to_owned(),
            password: "pencil".to_owned(),
        };
        let nonce = STANDARD.decode("rOprNGfwEbeRWgbNEkqO").unwrap();
        let scram = login.scram(&nonce);
        assert_eq!(scram.first(), "n,,n=user,r=rOprNGfwEbeRWgbNEkqO");
        let answer = "r=rOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0,s=W22ZaJ0SNY7soEsUEjb6gQ==,i=4096";
        let (second, expected) = scram.second(answer).unwrap();
        let proof = "p=dHzbZapWIk4jUhN+Ute9ytag9zjfMHgsqmmiz7AndVQ=";
        assert_eq!(second, format!("c=biws,r=rOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0,{proof}"));
        assert_eq!(expected, "v=6rriTRBi23WpRR/wtup+mMhUZUn/dB5nLTJRsjl95G4=");
        assert!(scram.second("r=other,s=W22Z,i=4096").is_err());
        assert!(scram.second("r=rOprNGfwEbeRWgbNEkqO1,s=W22Z,i=4294967295").is_err());
    }
}
