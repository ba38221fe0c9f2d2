//! Byte sizes in units of 1000.

/// Formats a size like `Bytes` of go-humanize: `999 B`, `2.1 GB`, `25 kB`.
#[must_use]
pub fn format_bytes(bytes: u64) -> String {
    const UNITS: [&str; 7] = ["B", "kB", "MB", "GB", "TB", "PB", "EB"];
    if bytes < 10 {
        return format!("{bytes} B");
    }
    let (mut scale, mut unit) = (1_u64, 0);
    while bytes / scale >= 1000 && unit + 1 < UNITS.len() {
        scale *= 1000;
        unit += 1;
    }
    let name = UNITS.get(unit).copied().unwrap_or_default();
    // Rounded to a tenth. Ten times a `u64` always fits into a `u128`.
    let tenths = (u128::from(bytes) * 10 + u128::from(scale) / 2) / u128::from(scale);
    if tenths < 100 {
        return format!("{}.{} {name}", tenths / 10, tenths % 10);
    }
    // Like go-humanize, rounds the result once more: 192,512 bytes are 192.5 kB, and half a unit is rounded to even.
    let (whole, rest) = (tenths / 10, tenths % 10);
    let is_up = rest > 5 || (rest == 5 && whole % 2 == 1);
    format!("{} {name}", whole + u128::from(is_up))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn format_bytes_matches_go_humanize() {
        for (bytes, want) in [
            (0, "0 B"),
            (9, "9 B"),
            (10, "10 B"),
            (999, "999 B"),
            (1_000, "1.0 kB"),
            (1_500, "1.5 kB"),
            (9_949, "9.9 kB"),
            (9_990, "10 kB"),
            (16_384, "16 kB"),
            (20_480, "20 kB"),
            (24_576, "25 kB"),
            (192_512, "192 kB"),
            (193_500, "194 kB"),
            (999_999, "1000 kB"),
            (2_147_483_648, "2.1 GB"),
            (u64::MAX, "18 EB"),
        ] {
            assert_eq!(format_bytes(bytes), want);
        }
    }
}
