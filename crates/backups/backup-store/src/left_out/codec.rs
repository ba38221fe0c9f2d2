//! Replaces the codec in a build without compression and encryption. It writes and reads only plain objects.

use std::io::{self, Read};
use std::sync::mpsc;

use backup_format::Encoding;

use crate::Error;

const LEFT_OUT: &str = "this build lacks the Cargo feature backup-compression";

/// Stores chains in format 1.
#[derive(Debug, Clone, Default)]
pub struct Codec(());

impl Codec {
    /// Accepts only the default settings.
    ///
    /// # Errors
    /// The settings ask for compression or encryption.
    pub fn new(compresses: bool, recipients: &[String]) -> Result<Self, Error> {
        if compresses || !recipients.is_empty() {
            return Err(Error::Settings(LEFT_OUT.to_owned()));
        }
        Ok(Self(()))
    }

    /// Returns no keys.
    #[must_use]
    pub fn recipients(&self) -> Vec<String> {
        Vec::new()
    }

    pub(crate) fn encoding(&self) -> Encoding {
        Encoding::Plain
    }

    pub(crate) fn encoder(&self) -> io::Result<(Encoder, mpsc::Receiver<Vec<u8>>)> {
        let (sender, receiver) = mpsc::channel();
        Ok((Encoder(sender), receiver))
    }

    pub(crate) fn encode(&self, content: &[u8]) -> io::Result<Vec<u8>> {
        Ok(content.to_vec())
    }
}

pub(crate) struct Encoder(mpsc::Sender<Vec<u8>>);

impl Encoder {
    pub(crate) fn write_all(&mut self, content: &[u8]) -> io::Result<()> {
        self.0.send(content.to_vec()).map_err(|_| io::ErrorKind::BrokenPipe.into())
    }

    pub(crate) fn finish(self) -> io::Result<()> {
        Ok(())
    }
}

/// Has no private keys.
#[derive(Debug, Default)]
pub struct Identities(());

impl Identities {
    pub(crate) fn check(&self, recipients: &[String]) -> Result<(), &'static str> {
        if recipients.is_empty() { Ok(()) } else { Err(LEFT_OUT) }
    }

    pub(crate) fn decoder<'a>(
        &self,
        encoding: Encoding,
        stored: impl Read + 'a,
    ) -> io::Result<Box<dyn Read + 'a>> {
        match encoding {
            Encoding::Plain => Ok(Box::new(stored)),
            Encoding::Zstd | Encoding::ZstdAge => Err(io::Error::other(LEFT_OUT)),
        }
    }
}
