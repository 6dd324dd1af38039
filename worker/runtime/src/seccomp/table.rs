//! System call numbers of the x86_64, x86 and x32 ABIs. Data and lookups only.

use std::collections::HashMap;
use std::sync::LazyLock;

/// Set in the number of a call made through the x32 ABI.
pub const X32_BIT: u32 = 0x4000_0000;

/// A system call ABI.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Abi {
    /// 64 bits.
    X86_64,
    /// 32 bits.
    X86,
    /// 32-bit pointers in 64-bit registers.
    X32,
}

type Numbers = [Option<u32>; 3];

static CALLS: LazyLock<HashMap<&'static str, Numbers>> = LazyLock::new(|| {
    let lines = include_str!("calls.txt")
        .lines()
        .filter(|line| !line.starts_with('#'));
    lines
        .filter_map(|line| {
            let mut words = line.split(' ');
            let name = words.next()?;
            let mut number = || words.next().and_then(|word| word.parse().ok());
            Some((name, [number(), number(), number()]))
        })
        .collect()
});

/// Returns a call's numbers in the given ABIs, including the x32 bit. Empty for an unknown name.
pub fn numbers(name: &str, sides: &[Abi]) -> impl Iterator<Item = u32> {
    let known = CALLS.get(name).copied().unwrap_or_default();
    sides.iter().filter_map(move |side| number(known, *side))
}

/// Returns one more than the highest known number of an ABI, without the x32 bit.
pub fn first_unknown(side: Abi) -> u32 {
    let all = CALLS.values().filter_map(|known| number(*known, side));
    all.map(|number| number & !X32_BIT)
        .max()
        .map_or(0, |last| last + 1)
}

fn number(known: Numbers, side: Abi) -> Option<u32> {
    match side {
        Abi::X86_64 => known[0],
        Abi::X86 => known[1],
        Abi::X32 => known[2].map(|number| number | X32_BIT),
    }
}
