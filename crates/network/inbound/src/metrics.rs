//! The response to a request for metrics, compressed with gzip if the client accepts that.

use std::io::{self, Write as _};

use axum::response::{IntoResponse as _, Response};
use bytes::Bytes;
use flate2::Compression;
use flate2::write::GzEncoder;
use http::{HeaderMap, header};
use tokio::sync::Semaphore;

/// Limits the blocking threads that compress, so that many scrapes at once take little CPU time from other requests.
static COMPRESSORS: Semaphore = Semaphore::const_new(2);

/// Returns the response with a page of metrics. `request` has the headers of the request.
pub async fn metrics_response(
    request: &HeaderMap,
    content_type: &'static str,
    page: Bytes,
) -> Response {
    let headers = [(header::CONTENT_TYPE, content_type)];
    if accepts_gzip(request) {
        match compress(page.clone()).await {
            Ok(body) => {
                return (headers, [(header::CONTENT_ENCODING, "gzip")], body).into_response();
            }
            Err(error) => tracing::warn!(error = %error, "failed to compress metrics"),
        }
    }
    (headers, page).into_response()
}

async fn compress(page: Bytes) -> io::Result<Vec<u8>> {
    let permit = COMPRESSORS.acquire().await.map_err(io::Error::other)?;
    tokio::task::spawn_blocking(move || {
        let _permit = permit;
        let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
        encoder.write_all(&page)?;
        encoder.finish()
    })
    .await?
}

/// Whether `Accept-Encoding` names gzip with a weight above zero.
fn accepts_gzip(request: &HeaderMap) -> bool {
    let lists = request.get_all(header::ACCEPT_ENCODING).into_iter();
    lists.filter_map(|list| list.to_str().ok()).flat_map(|list| list.split(',')).any(|entry| {
        let (name, weight) = entry.split_once(';').unwrap_or((entry, "q=1"));
        let weight = weight.split_once('=').and_then(|(_, value)| value.trim().parse::<f32>().ok());
        name.trim().eq_ignore_ascii_case("gzip") && weight.is_some_and(|weight| weight > 0.0)
    })
}

#[cfg(test)]
mod tests {
    use std::io::Read as _;

    use super::*;

    #[tokio::test]
    async fn metrics_are_compressed_only_if_the_client_accepts_gzip() {
        let page = "metric 1\n".repeat(100);
        for (accepted, is_compressed) in [
            ("gzip", true),
            ("zstd, GZIP ; q=0.5", true),
            ("", false),
            ("identity", false),
            ("gzip;q=0", false),
            ("gzip;", false),
        ] {
            let mut request = HeaderMap::new();
            request.insert(header::ACCEPT_ENCODING, accepted.parse().unwrap());
            let response = metrics_response(&request, "text/plain", page.clone().into()).await;
            let (head, body) = response.into_parts();
            assert_eq!(head.headers[header::CONTENT_TYPE], "text/plain");
            assert_eq!(head.headers.contains_key(header::CONTENT_ENCODING), is_compressed);
            let body = axum::body::to_bytes(body, usize::MAX).await.unwrap();
            let mut text = String::new();
            match is_compressed {
                true => flate2::read::GzDecoder::new(&body[..]).read_to_string(&mut text),
                false => (&body[..]).read_to_string(&mut text),
            }
            .unwrap();
            assert_eq!(text, page, "{accepted}");
        }
    }
}
