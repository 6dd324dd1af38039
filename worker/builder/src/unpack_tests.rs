//! Lets the test binary serve as the process that unpacks layers, as the `skep` binary does.
#![expect(unsafe_code, reason = "the test harness has no hook before main")]

use std::process::ExitCode;

use skep_image::unpack::{UNPACK_SUBCOMMAND, unpack_main};

extern "C" fn child() {
    let arguments: Vec<_> = std::env::args_os().skip(1).collect();
    if let Some((word, rest)) = arguments.split_first()
        && word == UNPACK_SUBCOMMAND
    {
        let code = i32::from(unpack_main(rest) != ExitCode::SUCCESS);
        // SAFETY: ends this process, which has no threads and nothing open yet.
        unsafe { libc::_exit(code) }
    }
}

#[used]
// SAFETY: the section holds functions that the C library calls before main.
#[unsafe(link_section = ".init_array")]
static CHILD: extern "C" fn() = child;
