//! Cuts the responses of a watch stream into chunks for its connection.
//!
//! A connection asks for the next chunk when it has sent the last. So a stream holds one chunk of its own, however large its
//! messages are, and an idle stream holds no buffer.

use std::collections::VecDeque;

use bytes::{BufMut as _, Bytes};
use mvcc::watch::{History, RereadError, Response};

/// Length of a gRPC message's prefix: whether it is compressed, and its length.
const PREFIX_BYTES: usize = 5;

/// Responses that are not completely sent.
#[derive(Debug, Default)]
pub(super) struct Output {
    responses: VecDeque<Response>,
    /// Bytes of the first response that have been taken, including its prefix.
    taken: usize,
    /// Bytes of all responses that have not been taken, including prefixes.
    len_bytes: usize,
}

impl Output {
    pub(super) fn push(&mut self, response: Response) {
        self.len_bytes += PREFIX_BYTES + response.len_bytes();
        self.responses.push_back(response);
    }

    pub(super) fn len_bytes(&self) -> usize {
        self.len_bytes
    }

    /// Whether the last chunk ended within a response.
    pub(super) fn is_within_response(&self) -> bool {
        self.taken > 0
    }

    /// Takes the next `bytes_max` bytes, or all that are left. After an error, the stream must end.
    pub(super) fn take(
        &mut self,
        bytes_max: usize,
        history: &dyn History,
    ) -> Result<Bytes, RereadError> {
        let len = self.len_bytes.min(bytes_max);
        let mut chunk = Vec::with_capacity(len);
        while chunk.len() < len
            && let Some(response) = self.responses.front()
        {
            let framed = PREFIX_BYTES + response.len_bytes();
            let (start, end) = (self.taken, framed.min(self.taken + len - chunk.len()));
            // No client accepts 4 GiB, so each one ends the stream when it sees the largest length.
            let [a, b, c, d] =
                u32::try_from(response.len_bytes()).unwrap_or(u32::MAX).to_be_bytes();
            chunk.put_slice(&[0, a, b, c, d][start.min(PREFIX_BYTES)..end.min(PREFIX_BYTES)]);
            let range = start.saturating_sub(PREFIX_BYTES)..end.saturating_sub(PREFIX_BYTES);
            response.write_range(range, &mut chunk, history)?;
            self.taken = end;
            if end == framed {
                self.responses.pop_front();
                self.taken = 0;
            }
        }
        self.len_bytes -= len;
        Ok(chunk.into())
    }
}
