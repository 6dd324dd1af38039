//! System call numbers of the ABIs of x86_64 and aarch64. Data and lookups only.

use oci_spec::runtime::Arch;
use std::collections::HashMap;
use std::ops::Range;
use std::sync::LazyLock;

/// Set in the number of a call made through the x32 ABI.
pub const X32_BIT: u32 = 0x4000_0000;
/// The first number of the calls that only 32-bit ARM has, such as `set_tls`.
const ARM_PRIVATE: u32 = 0x000f_0000;

/// The values of `seccomp_data.arch`, from linux/audit.h.
pub const ARCH_X86_64: u32 = 0xc000_003e;
pub const ARCH_X86: u32 = 0x4000_0003;
pub const ARCH_AARCH64: u32 = 0xc000_00b7;
pub const ARCH_ARM: u32 = 0x4000_0028;

/// A system call ABI, in the order of the table's columns.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Abi {
    /// 64-bit x86.
    X86_64,
    /// 32-bit x86.
    X86,
    /// 32-bit pointers in 64-bit x86 registers.
    X32,
    /// 64-bit ARM.
    Aarch64,
    /// 32-bit ARM (EABI).
    Arm,
}

/// The ABIs of an x86_64 kernel, its own first.
pub const OF_X86_64: &[Abi] = &[Abi::X86_64, Abi::X86, Abi::X32];
/// The ABIs of an aarch64 kernel, its own first.
pub const OF_AARCH64: &[Abi] = &[Abi::Aarch64, Abi::Arm];
/// The ABIs of this machine's kernel; empty if there is no table for it.
pub const OF_HOST: &[Abi] = if cfg!(target_arch = "x86_64") {
    OF_X86_64
} else if cfg!(target_arch = "aarch64") {
    OF_AARCH64
} else {
    &[]
};

impl Abi {
    /// Returns its name in a policy.
    pub fn oci(self) -> Arch {
        match self {
            Self::X86_64 => Arch::ScmpArchX86_64,
            Self::X86 => Arch::ScmpArchX86,
            Self::X32 => Arch::ScmpArchX32,
            Self::Aarch64 => Arch::ScmpArchAarch64,
            Self::Arm => Arch::ScmpArchArm,
        }
    }

    /// Returns the architecture that the kernel reports for its calls.
    pub fn audit(self) -> u32 {
        match self {
            Self::X86_64 | Self::X32 => ARCH_X86_64,
            Self::X86 => ARCH_X86,
            Self::Aarch64 => ARCH_AARCH64,
            Self::Arm => ARCH_ARM,
        }
    }
}

type Numbers = [Option<u32>; 5];

static CALLS: LazyLock<HashMap<&'static str, Numbers>> = LazyLock::new(|| {
    let lines = include_str!("calls.txt")
        .lines()
        .filter(|line| !line.starts_with('#'));
    lines
        .filter_map(|line| {
            let mut words = line.split(' ');
            let name = words.next()?;
            let number = |_| words.next().and_then(|word| word.parse().ok());
            Some((name, std::array::from_fn(number)))
        })
        .collect()
});

/// Returns a call's numbers in the given ABIs, including the x32 bit. Empty for an unknown name.
pub fn numbers(name: &str, abis: &[Abi]) -> impl Iterator<Item = u32> {
    let known = CALLS.get(name).copied().unwrap_or_default();
    abis.iter().filter_map(move |abi| number(known, *abi))
}

/// Returns the ascending ranges of numbers that the table knows for an ABI. Higher ones are newer than the table.
pub fn known(abi: Abi) -> Vec<Range<u32>> {
    let starts: &[u32] = match abi {
        Abi::X32 => &[X32_BIT],
        Abi::Arm => &[0, ARM_PRIVATE],
        _ => &[0],
    };
    let range = |start: &u32| {
        let all = CALLS.values().filter_map(|known| number(*known, abi));
        let last = all.filter(|it| (*start..start + ARM_PRIVATE).contains(it));
        *start..last.max().map_or(*start, |last| last + 1)
    };
    starts.iter().map(range).collect()
}

fn number(known: Numbers, abi: Abi) -> Option<u32> {
    let bit = if abi == Abi::X32 { X32_BIT } else { 0 };
    known[abi as usize].map(|number| number | bit)
}
