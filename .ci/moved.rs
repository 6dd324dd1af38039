//! The public items of the last release that are now re-exported from another crate, used as that release allowed.
//!
//! cargo-semver-checks does not follow such a re-export, so `release.sh` hides these items from it and `released-tests`
//! compiles this file instead.

use std::fmt::Debug;
use std::panic::{RefUnwindSafe, UnwindSafe};
use std::process::ExitCode;

use serde::Serialize;
use skep_cli::check::{Finding, State, USERNS_PROBE_ARG, user_namespace_main, warning};

const _: &str = USERNS_PROBE_ARG;
const _: fn() -> ExitCode = user_namespace_main;
const _: fn(Option<(u16, u16)>) -> Option<String> = warning::of_firewall;

fn has_traits<
    T: Serialize + Debug + Clone + Eq + Send + Sync + Unpin + UnwindSafe + RefUnwindSafe,
>() {
}

fn finding(check: String, state: State, found: String, fix: Option<String>) -> Finding {
    has_traits::<Finding>();
    Finding {
        check,
        state,
        found,
        mend: fix,
    }
}

fn state(state: &State) -> u8 {
    has_traits::<State>();
    match *state {
        copy @ (State::Ok | State::Degraded | State::Missing) => copy as u8,
    }
}
