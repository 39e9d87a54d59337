//! Logins with a user name and a password: those of the node at servers, and those of clients by the text protocol.
//!
//! By the text protocol, the first request of a connection is a `set` of any key, whose value is `user password`. A memcached with `-Y`
//! wants this. By the binary protocol it is SASL PLAIN (RFC 4616), which a memcached with `-S` wants. How clients log in by SASL is in
//! [`sasl`].

pub mod credentials;
pub mod sasl;

use std::fmt;
use std::str::from_utf8;
use std::sync::atomic::Ordering;

use crate::login::credentials::{Credentials, MAX_FIELD_LEN};
use crate::protocol::Protocol;
use crate::protocol::binary::{HEADER_LEN, Header, MAGIC_REQUEST, MAGIC_RESPONSE, Status};

/// The longest line of a login by the text protocol. Longer ones are no logins.
const MAX_LINE_LEN: usize = 2048;
/// The longest value of such a login.
const MAX_VALUE_LEN: usize = 2 * MAX_FIELD_LEN + 64;
/// The binary command that logs in.
const SASL_AUTH: u8 = 0x21;

/// The name and password that the node has at servers.
#[derive(Clone, PartialEq, Eq)]
pub struct Login {
    user: String,
    password: String,
}

/// What is wrong with a file that has a login.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BadLogin {
    /// There is no line with a colon, or there are several lines.
    #[error("write one line `user:password`")]
    Shape,
    /// The login cannot be sent by both protocols.
    #[error(
        "the user name and password must have 1 to {MAX_FIELD_LEN} printable characters each, and no spaces"
    )]
    Unfit,
}

/// Why a server does not let the node in.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs, reason = "the messages say it")]
pub enum LoginError {
    #[error("refuses the user name or password")]
    Refused,
    #[error("does not support SASL, so it does not accept a login over the binary protocol")]
    NoSasl,
    #[error("answers a login with `{0}`")]
    Other(String),
}

impl Login {
    /// Reads `user:password`, the only line of a file. The password is all behind the first colon.
    ///
    /// # Errors
    /// [`BadLogin`]
    pub fn parse(text: &[u8]) -> Result<Self, BadLogin> {
        let text = from_utf8(text).map_err(|_| BadLogin::Unfit)?;
        let mut lines = text.lines().filter(|line| !line.is_empty());
        let (user, password) = lines.next().and_then(|line| line.split_once(':')).ok_or(BadLogin::Shape)?;
        if lines.next().is_some() {
            return Err(BadLogin::Shape);
        }
        let fits = |field: &str| {
            (1..=MAX_FIELD_LEN).contains(&field.len()) && field.bytes().all(|byte| byte.is_ascii_graphic())
        };
        match fits(user) && fits(password) {
            true => Ok(Self { user: user.to_owned(), password: password.to_owned() }),
            false => Err(BadLogin::Unfit),
        }
    }

    /// Returns the first request of a connection.
    pub fn request(&self, protocol: Protocol) -> Vec<u8> {
        let Self { user, password } = self;
        match protocol {
            Protocol::Text => {
                let value = format!("{user} {password}");
                // A server without logins executes the `set`. The item expires at once, so that no client can read the password.
                format!("set auth 0 -1 {}\r\n{value}\r\n", value.len()).into_bytes()
            }
            Protocol::Binary => {
                let body = format!("PLAIN\0{user}\0{password}");
                let header = Header {
                    magic: MAGIC_REQUEST,
                    opcode: SASL_AUTH,
                    key_len: "PLAIN".len() as u16,
                    extras_len: 0,
                    data_type: 0,
                    status: 0,
                    body_len: body.len() as u32,
                    opaque: 0,
                    cas: 0,
                };
                [&header.to_bytes()[..], body.as_bytes()].concat()
            }
        }
    }

    /// Reads the reply to [`request`](Self::request). `None` if more of it has to come.
    pub fn reply(protocol: Protocol, reply: &[u8]) -> Option<Result<(), LoginError>> {
        let other = |reply: &[u8]| Err(LoginError::Other(reply.escape_ascii().to_string()));
        match protocol {
            Protocol::Text => {
                let end = reply
                    .iter()
                    .position(|&byte| byte == b'\n')
                    .or((reply.len() > MAX_LINE_LEN).then_some(80))?;
                Some(match reply[..end].trim_ascii_end() {
                    b"STORED" => Ok(()),
                    b"CLIENT_ERROR authentication failure" => Err(LoginError::Refused),
                    line => other(line),
                })
            }
            Protocol::Binary => {
                let header = Header::parse(reply)?;
                if header.magic != MAGIC_RESPONSE || header.body_len as usize > MAX_LINE_LEN {
                    return Some(other(&reply[..HEADER_LEN]));
                }
                let body = reply[HEADER_LEN..].get(..header.body_len as usize)?;
                Some(match header.status {
                    status if status == Status::Success.code() => Ok(()),
                    status if status == Status::AuthFailure.code() => Err(LoginError::Refused),
                    status if status == Status::UnknownCommand.code() => Err(LoginError::NoSasl),
                    _ => other(body),
                })
            }
        }
    }
}

impl fmt::Debug for Login {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Login").field("user", &self.user).finish_non_exhaustive()
    }
}

/// What a client has sent that is not logged in.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "each variant explains its fields")]
pub enum Attempt {
    /// The beginning of a request, which has at least so many bytes.
    Incomplete { least: usize },
    /// A request of so many bytes, which is answered.
    Answered { len: usize, accepted: bool },
    /// No request. The connection has to end.
    Garbage,
}

/// Answers the first request of a client that has to log in by the text protocol, as memcached 1.6.18 with `-Y` does.
pub fn answer(input: &[u8], credentials: &Credentials, out: &mut Vec<u8>) -> Attempt {
    let Some(end) = input.iter().take(MAX_LINE_LEN).position(|&byte| byte == b'\n') else {
        let is_line = input.len() < MAX_LINE_LEN;
        return if is_line { Attempt::Incomplete { least: input.len() + 1 } } else { Attempt::Garbage };
    };
    let mut refuse = |reason: &str, len| {
        out.extend_from_slice(format!("CLIENT_ERROR {reason}\r\n").as_bytes());
        Attempt::Answered { len, accepted: false }
    };
    let head = end + 1;
    let Some(value_len) = value_len(&input[..head]) else { return refuse("unauthenticated", head) };
    if value_len > MAX_VALUE_LEN {
        return Attempt::Garbage;
    }
    let len = head + value_len + 2;
    let Some(value) = input.get(head..len) else { return Attempt::Incomplete { least: len } };
    let mut words = words(&value[..value_len]);
    let (Some(user), Some(password), b"\r\n") = (words.next(), words.next(), &value[value_len..]) else {
        return refuse("bad authentication token format", len);
    };
    credentials.auth_cmds.fetch_add(1, Ordering::Relaxed);
    if !credentials.accept(user, password) || words.next().is_some() {
        credentials.auth_errors.fetch_add(1, Ordering::Relaxed);
        return refuse("authentication failure", len);
    }
    out.extend_from_slice(b"STORED\r\n");
    Attempt::Answered { len, accepted: true }
}

/// Returns the length of the value in `set KEY FLAGS LIFE LENGTH`.
fn value_len(line: &[u8]) -> Option<usize> {
    let mut words = words(line.trim_ascii_end());
    if words.next()? != b"set" {
        return None;
    }
    from_utf8(words.nth(3)?).ok()?.parse().ok()
}

fn words(text: &[u8]) -> impl Iterator<Item = &[u8]> {
    text.split(|&byte| byte == b' ').filter(|word| !word.is_empty())
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;
    use proptest::prelude::*;

    fn credentials() -> Credentials {
        Credentials::parse(b"alice:secret\nbob:a b\n").unwrap()
    }

    #[test]
    fn clients_get_the_answers_of_memcached() {
        for (request, accepted, reply) in [
            ("set auth 0 0 12\r\nalice secret\r\n", true, "STORED\r\n"),
            ("set x 5 7 13 noreply\nalice  secret\r\n", true, "STORED\r\n"),
            ("set auth 0 0 12\r\nalice secreT\r\n", false, "CLIENT_ERROR authentication failure\r\n"),
            ("set auth 0 0 7\r\nbob a b\r\n", false, "CLIENT_ERROR authentication failure\r\n"),
            ("set auth 0 0 5\r\nalice\r\n", false, "CLIENT_ERROR bad authentication token format\r\n"),
            ("get a\r\n", false, "CLIENT_ERROR unauthenticated\r\n"),
            ("set auth 0 0\r\n", false, "CLIENT_ERROR unauthenticated\r\n"),
            ("\r\n", false, "CLIENT_ERROR unauthenticated\r\n"),
        ] {
            let (request, mut out) = (request.as_bytes(), Vec::new());
            for len in 0..request.len() {
                let attempt = answer(&request[..len], &credentials(), &mut out);
                assert_matches!(attempt, Attempt::Incomplete { least } if (len + 1..=request.len()).contains(&least));
            }
            assert!(out.is_empty());
            let attempt = answer(&[request, b"get a\r\n"].concat(), &credentials(), &mut out);
            assert_eq!(attempt, Attempt::Answered { len: request.len(), accepted });
            assert_eq!(out, reply.as_bytes());
        }
        for garbage in [&b"set auth 0 0 99999\r\n"[..], &[b'x'; 3000]] {
            assert_eq!(answer(garbage, &credentials(), &mut Vec::new()), Attempt::Garbage);
        }
    }

    #[test]
    fn a_file_has_one_login() {
        let login = Login::parse(b"alice:s:ecret\r\n").unwrap();
        assert_eq!(login.request(Protocol::Text), b"set auth 0 -1 13\r\nalice s:ecret\r\n");
        assert!(!format!("{login:?}").contains("ecret"));
        for (text, error) in [
            ("", BadLogin::Shape),
            ("alice", BadLogin::Shape),
            ("alice:a\nbob:b\n", BadLogin::Shape),
            ("alice:two words", BadLogin::Unfit),
            (":secret", BadLogin::Unfit),
            ("alice:", BadLogin::Unfit),
        ] {
            assert_eq!(Login::parse(text.as_bytes()), Err(error), "{text}");
        }
    }

    proptest! {
        #[test]
        fn what_the_node_sends_is_a_login(user in "[!-9;-~]{1,30}", password in "[!-~]{1,30}") {
            let file = format!("{user}:{password}");
            let (login, credentials) = (Login::parse(file.as_bytes()).unwrap(), Credentials::parse(file.as_bytes()).unwrap());
            let (request, mut out) = (login.request(Protocol::Text), Vec::new());
            prop_assert_eq!(answer(&request, &credentials, &mut out), Attempt::Answered { len: request.len(), accepted: true });
            prop_assert_eq!(Login::reply(Protocol::Text, &out), Some(Ok(())));
        }

        #[test]
        fn no_bytes_make_it_panic(input in proptest::collection::vec(any::<u8>(), 0..80), begins in any::<bool>()) {
            let input = if begins { [&b"set a 0 0 9\r\n"[..], &input].concat() } else { input };
            _ = answer(&input, &credentials(), &mut Vec::new());
            _ = (Login::reply(Protocol::Text, &input), Login::reply(Protocol::Binary, &input));
        }
    }
}
