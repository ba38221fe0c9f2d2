//! Prepares a page of a listing for `object_store`, which fails the whole page for one key that is not a valid path.

use object_store::path::Path;

/// Returns the page without such keys. The archive has none.
///
/// # Errors
/// The page would be taken for the end of the listing, although it is not.
pub(super) fn checked_page(body: &[u8]) -> Result<String, &'static str> {
    let page = String::from_utf8_lossy(body);
    if !page.contains("ListBucket") && !page.contains("IsTruncated") {
        return Err("the response is not a listing; check the S3 endpoint");
    }
    let has_token = text_of(&page, "NextContinuationToken").is_some_and(|token| !token.is_empty());
    if text_of(&page, "IsTruncated") == Some("true") && !has_token {
        return Err(
            "the listing is truncated and has no continuation token; the server must support ListObjectsV2",
        );
    }
    Ok(without_invalid(&without_invalid(&page, "Contents", "Key"), "CommonPrefixes", "Prefix"))
}

fn without_invalid(page: &str, entry: &str, field: &str) -> String {
    let (open, close) = (format!("<{entry}>"), format!("</{entry}>"));
    let parts = page.split_inclusive(&close).map(|part| match part.split_once(&open) {
        Some((before, entry)) if !text_of(entry, field).is_some_and(is_valid) => before,
        Some(_) | None => part,
    });
    parts.collect()
}

fn text_of<'a>(xml: &'a str, element: &str) -> Option<&'a str> {
    Some(xml.split_once(&format!("<{element}>"))?.1.split_once('<')?.0)
}

fn is_valid(key: &str) -> bool {
    let character = |reference: &str| {
        let (number, _) = reference.split_once(';')?;
        let code = number
            .strip_prefix('x')
            .map_or_else(|| number.parse(), |hex| u32::from_str_radix(hex, 16));
        char::from_u32(code.ok()?)
    };
    // The XML parser may trim the key.
    [key, key.trim()].iter().all(|key| Path::parse(key).is_ok())
        && key
            .split("&#")
            .skip(1)
            .all(|reference| character(reference).is_some_and(|c| !c.is_control()))
}
