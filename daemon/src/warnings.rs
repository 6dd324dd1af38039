//! Warnings in the metadata of a gRPC response, for released messages that have no field for them. Older clients ignore them.

use tonic::Response;
use tonic::metadata::MetadataValue;

const KEY: &str = "skep-warning-bin";
/// Clients accept 16 KiB of metadata, in base64.
const MAX_BYTES: usize = 6 << 10;

/// Returns a response with as many of the warnings as fit, and the number of the others.
pub(crate) fn attach<T>(message: T, warnings: &[String]) -> Response<T> {
    let (mut response, mut bytes) = (Response::new(message), 0);
    let fitting = warnings.iter().take_while(|it| {
        bytes += it.len();
        bytes <= MAX_BYTES
    });
    let mut texts = Vec::from_iter(fitting.cloned());
    let omitted = warnings.len() - texts.len();
    texts.extend((omitted > 0).then(|| format!("{omitted} more warnings are in the daemon's log")));
    for text in texts {
        response
            .metadata_mut()
            .append_bin(KEY, MetadataValue::from_bytes(text.as_bytes()));
    }
    response
}

/// Returns the warnings of a response.
pub fn of<T>(response: &Response<T>) -> Vec<String> {
    let values = response.metadata().get_all_bin(KEY).iter();
    let texts = values.filter_map(|it| it.to_bytes().ok());
    texts
        .map(|it| String::from_utf8_lossy(&it).into_owned())
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn warnings_that_do_not_fit_are_counted() {
        let all = vec!["ä".repeat(1000); 5];
        assert_eq!(of(&attach((), &all[..2])), all[..2]);
        let shown = of(&attach((), &all));
        assert_eq!(shown[..3], all[..3]);
        assert_eq!(shown[3..], ["2 more warnings are in the daemon's log"]);
    }
}
