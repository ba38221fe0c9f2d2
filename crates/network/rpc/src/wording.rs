//! The errors of grpc-go for messages that cannot be received, in place of tonic's. Clients of etcd show these texts, and some
//! search them.

use tonic::{Code, Status};

/// End of prost's error message for a string that is not UTF-8.
const NOT_UTF8: &str = "invalid string value: data is not UTF-8 encoded";

/// Returns the status as grpc-go has it; `None` if it is the same.
#[must_use]
pub fn reworded(status: &Status) -> Option<Status> {
    match status.code() {
        Code::OutOfRange => {
            let sizes =
                status.message().strip_prefix("Error, decoded message length too large: found ")?;
            let (found, limit) =
                sizes.strip_suffix(" bytes")?.split_once(" bytes, the limit is: ")?;
            let text = format!("grpc: received message larger than max ({found} vs. {limit})");
            Some(Status::resource_exhausted(text))
        }
        Code::Internal => {
            let text = status.message();
            let said = if text.ends_with(NOT_UTF8) {
                // The text of etcd 3.7. Older versions of etcd accept such a string, and all members store it; here no
                // emulated version does.
                "grpc: error unmarshalling request: string field contains invalid UTF-8".to_owned()
            } else if text.starts_with("failed to decode Protobuf message") {
                format!("grpc: error unmarshalling request: {text}")
            } else if let Some(why) = text.strip_prefix("Error decompressing: ") {
                let why = why.strip_suffix(", while sending request").unwrap_or(why);
                format!("grpc: failed to decompress the received message: {why}")
            } else if text.starts_with("protocol error: received message with compressed-flag") {
                "grpc: compressed flag set with identity or empty encoding".to_owned()
            } else {
                return None;
            };
            Some(Status::internal(said))
        }
        Code::ResourceExhausted => {
            let limit = status.message().strip_prefix("Error decompressing: size limit, of ")?;
            let (limit, _) = limit.split_once(" bytes")?;
            let text =
                format!("grpc: received message after decompression larger than max {limit}");
            Some(Status::resource_exhausted(text))
        }
        Code::Unimplemented => {
            let encoding = status.message().strip_prefix("Content is compressed with `")?;
            let (encoding, _) = encoding.rsplit_once('`')?;
            let text =
                format!("grpc: Decompressor is not installed for grpc-encoding {encoding:?}");
            Some(Status::unimplemented(text))
        }
        Code::Ok
        | Code::Cancelled
        | Code::Unknown
        | Code::InvalidArgument
        | Code::DeadlineExceeded
        | Code::NotFound
        | Code::AlreadyExists
        | Code::PermissionDenied
        | Code::FailedPrecondition
        | Code::Aborted
        | Code::Unavailable
        | Code::DataLoss
        | Code::Unauthenticated => None,
    }
}
