//! Protects what is sent after a [login](crate::login).
//!
//! ```text
//! signed:     length, 4 B | data | signature, 10 B | 0001 | number, 4 B
//! encrypted:  length, 4 B | encrypted data, padding and signature | 0001 | number, 4 B
//! ```
//! If both sides know AES, the login hands over keys for it, and bytes are then encrypted one by one, without lengths and signatures.

use aes::{Aes128, Aes192, Aes256};
use bytes::{Buf as _, BufMut as _, BytesMut};
use cbc::cipher::{Block, BlockModeDecrypt as _, BlockModeEncrypt as _, KeyIvInit as _, StreamCipher as _};
use ctr::Ctr128BE;
use des::TdesEde2;
use hmac::{Hmac, KeyInit as _, Mac as _};
use md5::Md5;
use rc4::Rc4;

use crate::login::{Encryption, Login, Protection, hash};

/// Data in a protected message. Java reads messages of up to 64 KiB.
const MOST: usize = 60 << 10;
/// The longest protected message that is read. DataNodes put one packet in each.
const MAX_MESSAGE: usize = 4 << 20;
/// Bytes of a signature.
const SIGNATURE: usize = 10;
/// Bytes behind a message: its kind, which is always 1, and its number.
const TRAILER: usize = 6;

/// A side of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Side {
    /// The side that asks.
    Client,
    /// The side that answers.
    Server,
}

/// A message was changed on its way, or is too long.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a protected message was changed in transit")]
pub struct Tampered;

/// Protects the bytes that one side sends, or reads them on the other side.
pub struct Layer(Kind);

enum Kind {
    Messages { signer: Signer, cipher: Option<Box<Cipher>> },
    Stream(Box<Aes>),
}

struct Signer {
    key: [u8; 16],
    number: u32,
}

enum Cipher {
    Encrypts(cbc::Encryptor<TdesEde2>),
    Decrypts(cbc::Decryptor<TdesEde2>),
    Rc4(Rc4),
}

enum Aes {
    Short(Ctr128BE<Aes128>),
    Middle(Ctr128BE<Aes192>),
    Long(Ctr128BE<Aes256>),
}

impl Layer {
    /// The layer for what `sender` sends. `None`: it is sent as it is. `seals`: this is the sender.
    pub fn new(login: &Login, sender: Side, seals: bool) -> Option<Self> {
        let encryption = match login.protection {
            Protection::Authentication => return None,
            Protection::Integrity => None,
            Protection::Privacy(encryption) => Some(encryption),
        };
        let way = match sender {
            Side::Client => "client-to-server",
            Side::Server => "server-to-client",
        };
        let signing = format!("Digest session key to {way} signing key magic constant");
        let signer = Signer { key: hash(&[&login.secret, signing.as_bytes()]), number: 0 };
        let sealing = format!("Digest H(A1) to {way} sealing key magic constant");
        let key = hash(&[&login.secret, sealing.as_bytes()]);
        let cipher = encryption.map(|encryption| Box::new(Cipher::new(encryption, key, seals)));
        Some(Self(Kind::Messages { signer, cipher }))
    }

    /// A layer with AES. `None`: the key or the start has a wrong length.
    pub fn aes(key: &[u8], start: &[u8]) -> Option<Self> {
        let short = || Ctr128BE::new_from_slices(key, start).ok().map(Aes::Short);
        let middle = || Ctr128BE::new_from_slices(key, start).ok().map(Aes::Middle);
        let long = || Ctr128BE::new_from_slices(key, start).ok().map(Aes::Long);
        Some(Self(Kind::Stream(Box::new(short().or_else(middle).or_else(long)?))))
    }

    /// Appends `data` to `out`, protected.
    pub fn seal(&mut self, data: &[u8], out: &mut BytesMut) {
        if let Kind::Stream(aes) = &mut self.0 {
            let start = out.len();
            out.extend_from_slice(data);
            return aes.apply(&mut out[start..]);
        }
        for data in data.chunks(MOST) {
            let start = out.len();
            out.put_u32(0);
            self.wrap(data, out);
            let len = (out.len() - start - 4) as u32;
            out[start..start + 4].copy_from_slice(&len.to_be_bytes());
        }
    }

    /// Appends a protected message to `out`, without its length.
    pub fn wrap(&mut self, data: &[u8], out: &mut BytesMut) {
        let Kind::Messages { signer, cipher } = &mut self.0 else { return out.extend_from_slice(data) };
        let start = out.len();
        let signature = signer.sign(data);
        out.extend_from_slice(data);
        if let Some(cipher) = cipher {
            let padding = cipher.padding(data.len() + SIGNATURE);
            out.put_bytes(padding as u8, padding);
        }
        out.extend_from_slice(&signature);
        if let Some(cipher) = cipher {
            cipher.apply(&mut out[start..]);
        }
        out.put_u16(1);
        out.put_u32(signer.number);
        signer.number = signer.number.wrapping_add(1);
    }

    /// Moves what is complete in `sealed` to `out`.
    ///
    /// # Errors
    /// If the bytes are not what the other side sent. The connection must end then.
    pub fn open(&mut self, sealed: &mut BytesMut, out: &mut BytesMut) -> Result<(), Tampered> {
        if let Kind::Stream(aes) = &mut self.0 {
            aes.apply(sealed);
            out.extend_from_slice(&sealed.split());
            return Ok(());
        }
        while let Some(len) = sealed.first_chunk().map(|len| u32::from_be_bytes(*len) as usize) {
            if len > MAX_MESSAGE {
                return Err(Tampered);
            }
            if sealed.len() < 4 + len {
                break;
            }
            sealed.advance(4);
            out.extend_from_slice(&self.unwrap(sealed.split_to(len))?);
        }
        Ok(())
    }

    /// Returns the data of a protected message.
    ///
    /// # Errors
    /// As [`open`](Self::open).
    pub fn unwrap(&mut self, mut message: BytesMut) -> Result<BytesMut, Tampered> {
        let Kind::Messages { signer, cipher } = &mut self.0 else { return Ok(message) };
        let body = message.len().checked_sub(TRAILER).filter(|body| *body >= SIGNATURE).ok_or(Tampered)?;
        let mut trailer = message.split_off(body);
        if (trailer.get_u16(), trailer.get_u32()) != (1, signer.number) {
            return Err(Tampered);
        }
        if let Some(cipher) = cipher {
            cipher.apply(&mut message);
        }
        let signature = message.split_off(body - SIGNATURE);
        if let Some(cipher) = cipher.as_ref().filter(|cipher| cipher.block() > 1) {
            let padding = usize::from(*message.last().ok_or(Tampered)?);
            let len =
                message.len().checked_sub(padding).filter(|_| padding <= cipher.block()).ok_or(Tampered)?;
            message.truncate(len);
        }
        if signer.sign(&message) != signature[..] {
            return Err(Tampered);
        }
        signer.number = signer.number.wrapping_add(1);
        Ok(message)
    }
}

impl Signer {
    fn sign(&self, data: &[u8]) -> [u8; SIGNATURE] {
        let hash = Hmac::<Md5>::new_from_slice(&self.key);
        let mut hash = hash.unwrap_or_else(|_| unreachable!("a key for signatures may have any length"));
        hash.update(&self.number.to_be_bytes());
        hash.update(data);
        let mut signature = [0; SIGNATURE];
        signature.copy_from_slice(&hash.finalize().into_bytes()[..SIGNATURE]);
        signature
    }
}

impl Cipher {
    fn new(encryption: Encryption, key: [u8; 16], encrypts: bool) -> Self {
        let [_, start] = halves(key);
        match encryption {
            Encryption::Rc4 => {
                let cipher = Rc4::new_from_slice(&key).map(Self::Rc4);
                cipher.unwrap_or_else(|_| unreachable!("RC4 takes keys of 16 bytes"))
            }
            Encryption::TripleDes => {
                let key = des_keys(key);
                if encrypts {
                    Self::Encrypts(cbc::Encryptor::new(&key.into(), &start.into()))
                } else {
                    Self::Decrypts(cbc::Decryptor::new(&key.into(), &start.into()))
                }
            }
        }
    }

    /// Bytes that are encrypted together.
    fn block(&self) -> usize {
        if matches!(self, Self::Rc4(_)) { 1 } else { 8 }
    }

    /// Returns the bytes that `len` bytes lack to a whole number of blocks. There is at least one if blocks are longer than that.
    fn padding(&self, len: usize) -> usize {
        if self.block() == 1 { 0 } else { self.block() - len % self.block() }
    }

    /// Encrypts or decrypts whole blocks. What is left is no message, and fails its signature.
    fn apply(&mut self, data: &mut [u8]) {
        match self {
            Self::Encrypts(cipher) => cipher.encrypt_blocks(Block::<TdesEde2>::slice_as_chunks_mut(data).0),
            Self::Decrypts(cipher) => cipher.decrypt_blocks(Block::<TdesEde2>::slice_as_chunks_mut(data).0),
            Self::Rc4(cipher) => cipher.apply_keystream(data),
        }
    }
}

impl Aes {
    fn apply(&mut self, data: &mut [u8]) {
        match self {
            Self::Short(cipher) => cipher.apply_keystream(data),
            Self::Middle(cipher) => cipher.apply_keystream(data),
            Self::Long(cipher) => cipher.apply_keystream(data),
        }
    }
}

fn halves(key: [u8; 16]) -> [[u8; 8]; 2] {
    let key = u128::from_be_bytes(key);
    [(key >> 64) as u64, key as u64].map(u64::to_be_bytes)
}

/// Makes two keys of DES from the first 14 bytes: each byte gets seven bits, and one that DES ignores.
fn des_keys(key: [u8; 16]) -> [u8; 16] {
    let bits = u128::from_be_bytes(key) >> 16;
    std::array::from_fn(|byte| ((bits >> (7 * (15 - byte)) & 0x7f) << 1) as u8)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn layers(protection: Protection) -> [Layer; 2] {
        let login = Login { protection, secret: [7; 16] };
        [true, false].map(|seals| Layer::new(&login, Side::Client, seals).unwrap())
    }

    fn all() -> [[Layer; 2]; 5] {
        let privacy = |encryption| layers(Protection::Privacy(encryption));
        let aes = |len| [(); 2].map(|()| Layer::aes(&vec![1; len], &[0xff; 16]).unwrap());
        [
            layers(Protection::Integrity),
            privacy(Encryption::TripleDes),
            privacy(Encryption::Rc4),
            aes(16),
            aes(32),
        ]
    }

    proptest! {
        #[test]
        fn what_is_sealed_opens_again(messages: Vec<Vec<u8>>, cut in 1_usize..100) {
            for [mut sender, mut receiver] in all() {
                let (mut sealed, mut arrived, mut opened) = <(BytesMut, BytesMut, BytesMut)>::default();
                messages.iter().for_each(|message| sender.seal(message, &mut sealed));
                for piece in sealed.chunks(cut) {
                    arrived.extend_from_slice(piece);
                    receiver.open(&mut arrived, &mut opened).unwrap();
                }
                prop_assert_eq!(&opened[..], messages.concat());
            }
        }

        #[test]
        fn any_bytes_open_or_fail(bytes: Vec<u8>) {
            for [_, mut receiver] in all() {
                _ = receiver.open(&mut BytesMut::from(&bytes[..]), &mut BytesMut::new());
                _ = receiver.unwrap(BytesMut::from(&bytes[..]));
            }
        }
    }

    #[test]
    fn a_changed_or_repeated_message_is_found() {
        for is_changed in [true, false] {
            for [mut sender, mut receiver] in all().into_iter().take(3) {
                let (mut sealed, mut out) = <(BytesMut, BytesMut)>::default();
                sender.seal(&[5; 1000], &mut sealed);
                let mut second = sealed.clone();
                if is_changed {
                    second[50] ^= 1;
                } else {
                    receiver.open(&mut sealed, &mut out).unwrap();
                }
                assert_eq!(receiver.open(&mut second, &mut out), Err(Tampered));
            }
        }
    }
}
