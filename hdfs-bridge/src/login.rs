//! Logins for block transfers: DIGEST-MD5 (RFC 2831) as Hadoop uses it.
//!
//! ```text
//! client: deadbeef | LoginMessage (empty)
//! server: LoginMessage (challenge)
//! client: LoginMessage (answer, and the ciphers that the client knows)
//! server: LoginMessage (proof, and perhaps the keys of a cipher)
//! ```
//! Both sides know a secret that the NameNode gave to the client: a block token, or a key for encryption. What follows is
//! protected as the client chose.

use std::collections::HashMap;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use data_encoding::HEXLOWER;
use md5::{Digest as _, Md5};
use subtle::ConstantTimeEq as _;

use crate::proto::{EncryptionKey, Token};

/// Begins a login, in place of the version.
pub const MAGIC: [u8; 4] = [0xde, 0xad, 0xbe, 0xef];

/// Hadoop has no use for it, but it is part of each hash.
const REALM: &str = "0";
const SERVICE: &str = "hdfs/0";
/// Each login is used for one connection.
const COUNT: &str = "00000001";

/// A name and a password that the NameNode gave to a client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Account {
    /// Tells the server which secret the client has.
    pub name: String,
    /// The secret.
    pub password: String,
}

/// How a connection is protected after a login.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Protection {
    /// Not at all.
    Authentication,
    /// Each message is signed.
    Integrity,
    /// Each message is signed and encrypted.
    Privacy(Encryption),
}

/// The ciphers of DIGEST-MD5 with keys of 112 bits and more.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Encryption {
    /// Slow: some 25 MB/s on a core.
    TripleDes,
    /// Fast, and weak.
    Rc4,
}

/// A finished login.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Login {
    /// How the connection is protected from now on.
    pub protection: Protection,
    /// A hash of all that both sides know. Keys are made from it.
    pub(crate) secret: [u8; 16],
}

/// Why a login ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LoginError {
    /// A message has no directives, or lacks one.
    #[error("a message of the login cannot be read")]
    Malformed,
    /// The name is not known. The client gets a new secret from the NameNode.
    #[error("the NameNode did not issue this secret through this node")]
    Unknown,
    /// The other side does not know the secret.
    #[error("the password is wrong")]
    Refused,
    /// Both sides have no protection in common.
    #[error("the other side does not offer this protection")]
    Unprotected,
}

impl Account {
    /// The account of a client with a block token.
    pub fn of_token(token: &Token) -> Self {
        let encode = |bytes| BASE64_STANDARD.encode(bytes);
        Self { name: encode(&token.identifier), password: encode(&token.password) }
    }

    /// The account of a client with a key for encryption.
    pub fn of_key(key: &EncryptionKey) -> Self {
        // Java has signed numbers.
        let name = format!("{} {} {}", key.id.cast_signed(), key.pool, BASE64_STANDARD.encode(&key.nonce));
        Self { name, password: BASE64_STANDARD.encode(&key.key) }
    }
}

impl Protection {
    /// Returns the name and the cipher as RFC 2831 has them.
    fn names(self) -> (&'static str, Option<&'static str>) {
        match self {
            Self::Authentication => ("auth", None),
            Self::Integrity => ("auth-int", None),
            Self::Privacy(Encryption::TripleDes) => ("auth-conf", Some("3des")),
            Self::Privacy(Encryption::Rc4) => ("auth-conf", Some("rc4")),
        }
    }

    fn of(name: &str, cipher: Option<&str>) -> Option<Self> {
        let all = [
            Self::Authentication,
            Self::Integrity,
            Self::Privacy(Encryption::TripleDes),
            Self::Privacy(Encryption::Rc4),
        ];
        all.into_iter().find(|protection| protection.names() == (name, cipher))
    }
}

/// What both sides put into their hashes.
struct Exchange<'e> {
    account: &'e Account,
    nonce: &'e str,
    client_nonce: &'e str,
    /// The name that the client wants to act as.
    acts_as: Option<&'e str>,
    protection: Protection,
}

impl Exchange<'_> {
    fn secret(&self) -> [u8; 16] {
        let Account { name, password } = self.account;
        let known = hash(&[format!("{name}:{REALM}:{password}").as_bytes()]);
        let nonces = format!(":{}:{}", self.nonce, self.client_nonce);
        let acts_as = self.acts_as.map(|name| format!(":{name}")).unwrap_or_default();
        hash(&[&known, nonces.as_bytes(), acts_as.as_bytes()])
    }

    /// Returns what proves that a side knows the password. The client's begins with "AUTHENTICATE".
    fn proof(&self, side: &str) -> String {
        let (protection, _) = self.protection.names();
        let rest = if self.protection == Protection::Authentication {
            ""
        } else {
            ":00000000000000000000000000000000"
        };
        let place = HEXLOWER.encode(&hash(&[format!("{side}:{SERVICE}{rest}").as_bytes()]));
        let (secret, nonce, client_nonce) = (HEXLOWER.encode(&self.secret()), self.nonce, self.client_nonce);
        HEXLOWER.encode(&hash(&[
            format!("{secret}:{nonce}:{COUNT}:{client_nonce}:{protection}:{place}").as_bytes()
        ]))
    }

    fn login(&self) -> Login {
        Login { protection: self.protection, secret: self.secret() }
    }
}

/// All protections, as a server offers them.
pub const ANY_PROTECTION: &str = "auth,auth-int,auth-conf";

/// Returns the challenge of a server. `nonce` must be new for each login. The client chooses one of the `offered` protections.
pub fn challenge(nonce: &str, offered: &str) -> String {
    format!(
        "realm=\"{REALM}\",nonce=\"{nonce}\",qop=\"{offered}\",charset=utf-8,cipher=\"3des,rc4\",algorithm=md5-sess"
    )
}

/// Returns the protections that a server offers in its challenge.
///
/// # Errors
/// If the challenge cannot be read.
pub fn offered(challenge: &[u8]) -> Result<String, LoginError> {
    Ok(directives(challenge)?.remove("qop").unwrap_or_else(|| "auth".to_owned()))
}

/// Checks a client's answer to [`challenge`]. `offered` is what that offered. `find` returns the password for a name. Also returns the account, and what proves to
/// the client that this side knows the password as well.
///
/// # Errors
/// If the client may not log in.
pub fn check(
    answer: &[u8],
    nonce: &str,
    offered: &str,
    find: impl FnOnce(&str) -> Option<String>,
) -> Result<(Login, Account, String), LoginError> {
    let directives = directives(answer)?;
    let get = |key: &str| directives.get(key).map(String::as_str);
    let need = |key| get(key).ok_or(LoginError::Malformed);
    let protection = get("qop").unwrap_or("auth");
    let is_offered = offered.split(',').any(|name| name == protection);
    let protection = Protection::of(protection, get("cipher")).filter(|_| is_offered);
    let protection = protection.ok_or(LoginError::Unprotected)?;
    let name = need("username")?.to_owned();
    let password = find(&name).ok_or(LoginError::Unknown)?;
    let account = Account { name, password };
    let client_nonce = need("cnonce")?;
    let exchange = Exchange { account: &account, nonce, client_nonce, acts_as: get("authzid"), protection };
    let is_right = exchange.proof("AUTHENTICATE").as_bytes().ct_eq(need("response")?.as_bytes());
    if !bool::from(is_right) || need("nonce")? != nonce {
        return Err(LoginError::Refused);
    }
    let (login, proof) = (exchange.login(), format!("rspauth={}", exchange.proof("")));
    Ok((login, account, proof))
}

/// Answers the challenge of a server. Also returns the proof that the server has to send then.
///
/// # Errors
/// If the server does not offer `protection`, or its challenge cannot be read.
pub fn answer(
    challenge: &[u8],
    account: &Account,
    client_nonce: &str,
    protection: Protection,
) -> Result<(Login, String, String), LoginError> {
    let directives = directives(challenge)?;
    let offers = |key: &str, wanted: &str| {
        directives
            .get(key)
            .is_some_and(|offered: &String| offered.split(',').any(|name| name.trim() == wanted))
    };
    let (name, cipher) = protection.names();
    // Without `qop`, a server offers authentication alone.
    let has_name = offers("qop", name) || (name == "auth" && !directives.contains_key("qop"));
    if !has_name || cipher.is_some_and(|cipher| !offers("cipher", cipher)) {
        return Err(LoginError::Unprotected);
    }
    let nonce = directives.get("nonce").ok_or(LoginError::Malformed)?;
    let exchange = Exchange { account, nonce, client_nonce, acts_as: None, protection };
    let cipher = cipher.map(|cipher| format!(",cipher=\"{cipher}\"")).unwrap_or_default();
    let answer = format!(
        "charset=utf-8,username=\"{}\",realm=\"{REALM}\",nonce=\"{nonce}\",nc={COUNT},cnonce=\"{client_nonce}\",\
         digest-uri=\"{SERVICE}\",response={},qop={name}{cipher}",
        account.name,
        exchange.proof("AUTHENTICATE"),
    );
    Ok((exchange.login(), answer, format!("rspauth={}", exchange.proof(""))))
}

/// Reads `key=value,key="value"`.
fn directives(message: &[u8]) -> Result<HashMap<String, String>, LoginError> {
    let mut rest = std::str::from_utf8(message).map_err(|_| LoginError::Malformed)?;
    let mut directives = HashMap::new();
    while let Some((key, after)) = rest.split_once('=') {
        let (value, after) = match after.strip_prefix('"') {
            Some(quoted) => quoted.split_once('"').ok_or(LoginError::Malformed)?,
            None => after.split_at(after.find(',').unwrap_or(after.len())),
        };
        directives.insert(key.trim().to_ascii_lowercase(), value.to_owned());
        rest = after.trim_start().trim_start_matches(',');
    }
    Ok(directives)
}

pub(crate) fn hash(parts: &[&[u8]]) -> [u8; 16] {
    let mut hash = Md5::new();
    parts.iter().for_each(|part| hash.update(part));
    hash.finalize().into()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn account(password: &str) -> Account {
        Account { name: "1 BP-1 AAE=".to_owned(), password: password.to_owned() }
    }

    #[test]
    fn both_sides_come_to_the_same_secret() {
        let triple_des = Protection::Privacy(Encryption::TripleDes);
        for protection in [Protection::Authentication, Protection::Integrity, triple_des] {
            let challenge = challenge("n1", ANY_PROTECTION);
            let (client, answer, proof) =
                answer(challenge.as_bytes(), &account("right"), "c1", protection).unwrap();
            let find = |name: &str| (name == "1 BP-1 AAE=").then(|| "right".to_owned());
            let server = check(answer.as_bytes(), "n1", ANY_PROTECTION, find).unwrap();
            assert_eq!(server, (client, account("right"), proof));
        }
    }

    #[test]
    fn wrong_logins_are_refused() {
        let login = |password, nonce, offered| {
            let challenge = challenge("n1", ANY_PROTECTION);
            let (_, answer, _) =
                answer(challenge.as_bytes(), &account(password), "c1", Protection::Authentication).unwrap();
            check(answer.as_bytes(), nonce, offered, |_| Some("right".to_owned())).map(|_| ())
        };
        assert_eq!(login("right", "n1", ANY_PROTECTION), Ok(()));
        assert_eq!(login("wrong", "n1", ANY_PROTECTION), Err(LoginError::Refused));
        assert_eq!(login("right", "n2", ANY_PROTECTION), Err(LoginError::Refused));
        assert_eq!(login("right", "n1", "auth-conf"), Err(LoginError::Unprotected));
        assert_eq!(check(b"", "n1", ANY_PROTECTION, |_| None), Err(LoginError::Malformed));
    }

    #[test]
    fn commas_may_be_quoted() {
        let directives =
            directives(b"qop=\"auth,auth-int\", nonce=\"OA6MG9tEQGm2hh\",charset=utf-8").unwrap();
        assert_eq!(directives["qop"], "auth,auth-int");
        assert_eq!((&*directives["nonce"], &*directives["charset"]), ("OA6MG9tEQGm2hh", "utf-8"));
    }

    proptest! {
        #[test]
        fn any_message_is_read_or_refused(message: Vec<u8>) {
            _ = offered(&message);
            _ = check(&message, "n1", ANY_PROTECTION, |_| Some(String::new()));
            _ = answer(&message, &account(""), "c1", Protection::Authentication);
        }
    }
}
