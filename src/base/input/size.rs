//! Sizes in bytes: `5`, `64KiB`, `1.5GiB`, and `2Gi` or `512M` as Kubernetes writes them.

use bytesize::ByteSize;

/// The remedy for a text that is no size.
pub(crate) const FORMS: &str = "write a number of bytes, or a size such as 512MiB, 1.5GiB or 2GB";

/// A unit with `i` is a power of 1,024, and one without it a power of 1,000.
pub fn parse(text: &str) -> Result<usize, &'static str> {
    // The library would read `1.5` as one byte, although its unit is missing.
    if text.contains('.') && !text.contains(char::is_alphabetic) {
        return Err(FORMS);
    }
    let size: ByteSize = super::bare(text).parse().map_err(|_| FORMS)?;
    // The library returns its largest number for a size that does not fit.
    let bytes = Some(size.as_u64()).filter(|it| *it < u64::MAX);
    bytes.and_then(|it| it.try_into().ok()).ok_or(FORMS)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn binary_and_decimal_units_work_in_any_case() {
        for (bytes, forms) in [
            (5, &["5", "5B", " 5 b"][..]),
            (3 << 10, &["3KiB", "3Ki"]),
            (2 << 30, &["2GiB", "2Gi", "2 gib", "2048Mi"]),
            (3 << 29, &["1.5GiB", "1.50Gi"]),
            (1 << 40, &["1TiB"]),
            (512_000_000, &["512M", "512MB", "512m", "0.512G"]),
        ] {
            forms.iter().for_each(|form| assert_eq!(parse(form), Ok(bytes), "{form}"));
        }
        for bad in
            ["", "MiB", "-1", "1.5", "1,5GiB", "1.2.3M", "5i", "64Mb/s", "2GG", "99999999999GiB"]
        {
            assert_eq!(parse(bad), Err(FORMS), "{bad}");
        }
    }
}
