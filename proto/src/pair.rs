//! Parses the `NAME=VALUE` options that the command line and the daemon share. Pure.

/// Parses `KIND=AMOUNT`. A name in place of the amount (Docker's named resources) counts as one.
///
/// # Errors
/// Fails if either part is missing.
pub fn generic(text: &str) -> Result<(String, u64), String> {
    match text.split_once('=') {
        Some((kind, amount)) if !kind.trim().is_empty() && !amount.trim().is_empty() => {
            let amount = amount.trim().parse().unwrap_or(1);
            Ok((kind.trim().to_owned(), amount))
        }
        _ => Err(format!("\"{text}\" is not KIND=AMOUNT, such as gpu=2")),
    }
}

/// Parses `NAME=VALUE`; the value may be empty.
///
/// # Errors
/// Fails if the name is empty.
pub fn label(text: &str) -> Result<(String, String), String> {
    let (name, value) = text.split_once('=').unwrap_or((text, ""));
    if name.is_empty() {
        Err(format!("\"{text}\" is not NAME=VALUE"))
    } else {
        Ok((name.to_owned(), value.to_owned()))
    }
}
