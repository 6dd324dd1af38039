//! Links the tested binary at a fixed address.
//!
//! A position-independent debug build applies half a million relocations at each start, and each command of a lab test
//! starts the binary three times.

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    println!("cargo::rustc-link-arg-bin=skep-tested=-no-pie");
}
