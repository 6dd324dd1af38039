//! Reads a path as the servers behind the proxy may. Pure.

/// The path as a lenient server reads it: decoded, without empty segments and parameters. `None` if it is plain.
pub(crate) fn normalized(path: &str) -> Option<String> {
    if !path.contains(['%', '\\', ';']) && !path.contains("//") && !path.contains("/.") {
        return None;
    }
    let mut normal = String::new();
    for segment in percent_encoding::percent_decode_str(path)
        .decode_utf8_lossy()
        .split(['/', '\\'])
    {
        if !normal.ends_with('/') {
            normal.push('/');
        }
        normal.extend(segment.split(';').next());
    }
    Some(normal)
}

pub(crate) fn has_dot_segment(path: &str) -> bool {
    path.split('/').any(|segment| matches!(segment, "." | ".."))
}
