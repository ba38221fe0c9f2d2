//! The encoding of format 2: zstd, and then optionally age. `age -d | zstd -d` reverses it.

#![expect(
    deprecated,
    reason = "the `age` binary of current distributions cannot decrypt for post-quantum recipients"
)]

use std::fmt;
use std::io::{self, Read, Write};
use std::sync::mpsc;

use age::secrecy::ExposeSecret as _;
use age::stream::StreamWriter;
use age::x25519::{Identity, Recipient};
use backup_format::Encoding;

use crate::Error;

/// zstd's fastest regular level, because a member compresses while it serves.
const LEVEL: i32 = 1;

/// Most recipients. Each one adds 100 bytes to every segment.
const RECIPIENTS_MAX: usize = 32;

/// Largest identity file. A key has 74 bytes.
const IDENTITY_FILE_BYTES_MAX: u64 = 1 << 20;

/// How a writer stores its chains. The default is format 1.
#[derive(Debug, Clone, Default)]
pub struct Codec {
    compresses: bool,
    recipients: Vec<Recipient>,
}

impl Codec {
    /// Parses the public keys. Encryption implies compression.
    ///
    /// # Errors
    /// A key is invalid. The message omits it, because it may be a private one.
    pub fn new(compresses: bool, recipients: &[String]) -> Result<Self, Error> {
        if recipients.len() > RECIPIENTS_MAX {
            return Err(Error::Settings(format!("more than {RECIPIENTS_MAX} recipients")));
        }
        let parse = |(text, number): (&String, usize)| {
            text.parse().map_err(|_| {
                Error::Settings(format!(
                    "recipient {number} is not an X25519 public key of age: use the age1... line that `age-keygen -y KEY_FILE` prints"
                ))
            })
        };
        let mut recipients: Vec<Recipient> =
            recipients.iter().zip(1..).map(parse).collect::<Result<_, _>>()?;
        recipients.sort_by_key(Recipient::to_string);
        recipients.dedup();
        Ok(Self { compresses, recipients })
    }

    /// Returns the public keys, as a manifest lists them.
    #[must_use]
    pub fn recipients(&self) -> Vec<String> {
        self.recipients.iter().map(Recipient::to_string).collect()
    }

    pub(crate) fn encoding(&self) -> Encoding {
        match (self.compresses, self.recipients.is_empty()) {
            (false, true) => Encoding::Plain,
            (true, true) => Encoding::Zstd,
            (_, false) => Encoding::ZstdAge,
        }
    }

    /// Returns an encoder and its output. Take the output after each write, because the queue has no limit.
    pub(crate) fn encoder(&self) -> io::Result<(Encoder, mpsc::Receiver<Vec<u8>>)> {
        let (sender, receiver) = mpsc::channel();
        let output = Output(sender);
        let encoder = match self.encoding() {
            Encoding::Plain => Encoder::Plain(output),
            Encoding::Zstd => Encoder::Zstd(zstd::Encoder::new(output, LEVEL)?),
            Encoding::ZstdAge => {
                let recipients = self.recipients.iter().map(|key| key as &dyn age::Recipient);
                let encryptor =
                    age::Encryptor::with_recipients(recipients).map_err(io::Error::other)?;
                Encoder::ZstdAge(zstd::Encoder::new(encryptor.wrap_output(output)?, LEVEL)?)
            }
        };
        Ok((encoder, receiver))
    }

    /// Encodes a whole object.
    pub(crate) fn encode(&self, content: &[u8]) -> io::Result<Vec<u8>> {
        let (mut encoder, output) = self.encoder()?;
        encoder.write_all(content)?;
        encoder.finish()?;
        Ok(Vec::from_iter(output.try_iter()).concat())
    }
}

pub(crate) enum Encoder {
    Plain(Output),
    Zstd(zstd::Encoder<'static, Output>),
    ZstdAge(zstd::Encoder<'static, StreamWriter<Output>>),
}

impl Encoder {
    pub(crate) fn write_all(&mut self, content: &[u8]) -> io::Result<()> {
        match self {
            Self::Plain(writer) => writer.write_all(content),
            Self::Zstd(writer) => writer.write_all(content),
            Self::ZstdAge(writer) => writer.write_all(content),
        }
    }

    pub(crate) fn finish(self) -> io::Result<()> {
        match self {
            Self::Plain(_) => Ok(()),
            Self::Zstd(writer) => writer.finish().map(drop),
            Self::ZstdAge(writer) => writer.finish()?.finish().map(drop),
        }
    }
}

/// The end of an [`Encoder`]. It is a queue, because age's writer gives no access to its output.
pub(crate) struct Output(mpsc::Sender<Vec<u8>>);

impl Write for Output {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.send(bytes.to_vec()).map_err(|_| io::ErrorKind::BrokenPipe)?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Private keys.
#[derive(Default)]
pub struct Identities(Vec<Identity>);

impl Identities {
    /// Adds the keys of a file that `age-keygen` has written.
    ///
    /// # Errors
    /// The file cannot be read, or has no key. The message omits its content.
    pub fn read(&mut self, file: impl Read) -> io::Result<()> {
        let invalid = || {
            io::Error::other(
                "expected lines that begin with AGE-SECRET-KEY-1, as age-keygen writes them",
            )
        };
        let count = self.0.len();
        let mut bytes = Vec::new();
        if file.take(IDENTITY_FILE_BYTES_MAX + 1).read_to_end(&mut bytes)? as u64
            > IDENTITY_FILE_BYTES_MAX
        {
            return Err(io::Error::other(format!(
                "{}: the file is larger than {IDENTITY_FILE_BYTES_MAX} bytes",
                invalid()
            )));
        }
        textfile::check_not_encrypted(&bytes)?;
        for line in textfile::decode(&bytes)
            .map_err(|cause| io::Error::other(format!("{}: {cause}", invalid())))?
            .lines()
        {
            // A comment may follow a key, if two files were joined without a line end.
            let line = line.split('#').next().unwrap_or_default();
            if !line.trim().is_empty() {
                self.0.push(line.trim().parse().map_err(|_| invalid())?);
            }
        }
        if self.0.len() == count { Err(invalid()) } else { Ok(()) }
    }

    /// Returns the public keys, in the order in which the private ones were read.
    #[must_use]
    pub fn public_keys(&self) -> Vec<String> {
        self.0.iter().map(|key| key.to_public().to_string()).collect()
    }

    /// Returns a new public key, and its private key.
    #[must_use]
    pub fn generate() -> (String, String) {
        let key = Identity::generate();
        (key.to_public().to_string(), key.to_string().expose_secret().to_owned())
    }

    /// Checks that one of the keys belongs to one of these public keys, if there are any.
    pub(crate) fn check(&self, recipients: &[String]) -> Result<(), &'static str> {
        if recipients.is_empty()
            || self.0.iter().any(|key| recipients.contains(&key.to_public().to_string()))
        {
            return Ok(());
        }
        Err(if self.0.is_empty() {
            "no private key was given"
        } else {
            "the given private key does not fit"
        })
    }

    /// Returns the content of an object. After [`Identities::check`], every error means damage.
    pub(crate) fn decoder<'a>(
        &self,
        encoding: Encoding,
        stored: impl Read + 'a,
    ) -> io::Result<Box<dyn Read + 'a>> {
        Ok(match encoding {
            Encoding::Plain => Box::new(stored),
            Encoding::Zstd => Box::new(zstd::Decoder::new(stored)?),
            Encoding::ZstdAge => {
                let keys = self.0.iter().map(|key| key as &dyn age::Identity);
                let decrypted = age::Decryptor::new(stored).and_then(|header| header.decrypt(keys));
                Box::new(zstd::Decoder::new(decrypted.map_err(io::Error::other)?)?)
            }
        })
    }
}

impl fmt::Debug for Identities {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Identities({})", self.0.len())
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]

        #[test]
        fn every_key_of_a_file_is_used_or_the_file_is_refused(
            separators in prop::collection::vec("\r?\n\u{feff}?|\r| ?# note\n|[ ,x]?", 1..4),
        ) {
            let mut file = String::new();
            let mut expected = Vec::new();
            for separator in separators {
                let (public, private) = Identities::generate();
                file.extend([private, separator]);
                expected.push(public);
            }
            let mut identities = Identities::default();
            if identities.read(file.as_bytes()).is_ok() {
                prop_assert_eq!(identities.public_keys(), expected);
            }
        }
    }

    #[test]
    fn key_file_above_the_size_limit_is_refused_and_not_cut() {
        let (_, key) = Identities::generate();
        let file = key.as_bytes().chain(io::repeat(b'#').take(IDENTITY_FILE_BYTES_MAX));
        assert!(Identities::default().read(file).unwrap_err().to_string().contains("larger than"));
    }
}
