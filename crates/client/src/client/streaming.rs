//! A stream of responses.

use std::pin::Pin;

use tonic::{Response, Status};

use crate::{Client, Error, Result};

/// A stream of responses. It keeps the connection open.
///
/// The stream may not be open yet: a server may accept it only after the first request, so the client must be able
/// to send that first.
pub struct Streaming<T> {
    state: StreamState<T>,
    /// Connections are closed with their last client, so keep one.
    client: Client,
}

enum StreamState<T> {
    Opening(Opening<T>),
    Open(tonic::Streaming<T>),
    Failed(Error),
}

/// The call that opens the stream.
type Opening<T> = Pin<
    Box<dyn Future<Output = std::result::Result<Response<tonic::Streaming<T>>, Status>> + Send>,
>;

impl<T: prost::Message> Streaming<T> {
    pub(crate) fn new(
        client: &Client,
        opening: impl Future<Output = std::result::Result<Response<tonic::Streaming<T>>, Status>>
        + Send
        + 'static,
    ) -> Self {
        Self { state: StreamState::Opening(Box::pin(opening)), client: client.clone() }
    }

    /// Waits until the server has accepted the stream. Only use this if the server does so without a request.
    pub async fn opened(&mut self) -> Result<()> {
        if let StreamState::Opening(opening) = &mut self.state {
            self.state = match opening.await {
                Ok(response) => StreamState::Open(response.into_inner()),
                Err(status) => StreamState::Failed(status.into()),
            };
        }
        match &self.state {
            StreamState::Failed(error) => Err(error.clone()),
            StreamState::Opening(_) | StreamState::Open(_) => Ok(()),
        }
    }

    /// Returns the next message; `None` at the end of the stream. Cancel-safe: dropping the future loses no message.
    pub async fn message(&mut self) -> Result<Option<T>> {
        let message = self.message_of_any_size().await?;
        message.iter().try_for_each(|message| self.client.check_response_size(message))?;
        Ok(message)
    }

    pub(crate) async fn message_of_any_size(&mut self) -> Result<Option<T>> {
        self.opened().await?;
        match &mut self.state {
            StreamState::Open(stream) => Ok(stream.message().await?),
            StreamState::Failed(error) => Err(error.clone()),
            StreamState::Opening(_) => Ok(None),
        }
    }
}

impl<T> std::fmt::Debug for Streaming<T> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Streaming").finish_non_exhaustive()
    }
}
