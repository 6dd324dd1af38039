//! Compiles an OCI seccomp policy into a classic BPF program.
//!
//! System call numbers with the same action are merged into ranges, and the ranges become a balanced tree of
//! comparisons: about ten steps per call, and few instructions for the kernel to verify and JIT at installation. It
//! never decides what is allowed; [`policy`] or the bundle does.
//!
//! x86_64 and aarch64 are supported, each with its 32-bit ABIs. A call newer than the table returns ENOSYS regardless of
//! the policy's default, so that libraries fall back.

mod bpf;
pub mod policy;
pub mod profile;
mod table;
#[cfg(test)]
mod tests;

use bpf::{Comparison, Condition, Instruction, Leaf};
use oci_spec::runtime::{
    Arch, LinuxSeccomp, LinuxSeccompAction, LinuxSeccompArg, LinuxSeccompFilterFlag,
    LinuxSeccompOperator, LinuxSyscall,
};
use std::collections::BTreeMap;
use table::{Abi, X32_BIT};
use thiserror::Error;

const RET_ERRNO: u32 = 0x0005_0000;
const ENOSYS: u32 = 38;
const RET_KILL_PROCESS: u32 = 0x8000_0000;

/// Why a policy cannot be compiled.
#[derive(Debug, Error, PartialEq, Eq)]
pub enum SeccompError {
    /// The notify action, which forwards calls to a user-space process.
    #[error("the seccomp policy uses {0}, which is not supported; use ALLOW, ERRNO, LOG or KILL")]
    Action(LinuxSeccompAction),
    /// An architecture without a table.
    #[error("the seccomp policy names architecture {0:?}, which this build does not support")]
    Architecture(Arch),
    /// An argument index is out of range: there are six arguments.
    #[error("the seccomp policy checks argument {0} of {1}; calls have arguments 0 to 5")]
    Argument(usize, String),
    /// More than 4096 instructions.
    #[error("the seccomp policy needs {0} instructions, but the kernel allows at most 4096")]
    TooLong(usize),
}

/// A program ready for the kernel.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Filter {
    /// Instructions of eight bytes each, in the host's byte order.
    pub program: Vec<u8>,
    /// Flags for seccomp(2).
    pub flags: u64,
}

/// Compiles a policy.
///
/// # Errors
/// [`SeccompError`] for unsupported features. Unknown system call names are ignored, as the OCI specification requires.
pub fn compile(policy: &LinuxSeccomp) -> Result<Filter, SeccompError> {
    compile_for(policy, table::OF_HOST)
}

/// Compiles a policy for a kernel that has the ABIs `host`.
fn compile_for(policy: &LinuxSeccomp, host: &[Abi]) -> Result<Filter, SeccompError> {
    let instructions = program(policy, host)?;
    if instructions.len() > 4096 {
        return Err(SeccompError::TooLong(instructions.len()));
    }
    let program = instructions.iter().flat_map(Instruction::bytes).collect();
    Ok(Filter {
        program,
        flags: flags(policy),
    })
}

fn program(policy: &LinuxSeccomp, host: &[Abi]) -> Result<Vec<Instruction>, SeccompError> {
    // A filter without a table would kill every process.
    let unsupported = SeccompError::Architecture(Arch::ScmpArchNative);
    let native = host.first().ok_or(unsupported)?;
    // The native ABI is always included. Portable policies also list those of other machines.
    let listed = policy.architectures().as_deref().unwrap_or_default();
    let is_allowed = |abi: &&Abi| *abi == native || listed.contains(&abi.oci());
    let default = action(policy.default_action(), policy.default_errno_ret())?;
    let mut trees = Vec::new();
    for audit in host
        .iter()
        .filter(|abi| **abi != Abi::X32)
        .map(|abi| abi.audit())
    {
        let abis = host.iter().filter(is_allowed).copied();
        let abis: Vec<Abi> = abis.filter(|abi| abi.audit() == audit).collect();
        trees.push((audit, tree(policy, &abis, default)?));
    }
    Ok(bpf::by_architecture(&trees, RET_KILL_PROCESS))
}

/// Emits the code for one architecture value; empty if none of its ABIs is allowed.
fn tree(
    policy: &LinuxSeccomp,
    abis: &[Abi],
    default: u32,
) -> Result<Vec<Instruction>, SeccompError> {
    if abis.is_empty() {
        return Ok(Vec::new());
    }
    let mut leaves = BTreeMap::<u32, Leaf>::new();
    for rule in policy.syscalls().iter().flatten() {
        let conditions = conditions(rule)?;
        let ret = action(rule.action(), rule.errno_ret())?;
        for number in rule
            .names()
            .iter()
            .flat_map(|name| table::numbers(name, abis))
        {
            let leaf = leaves.entry(number).or_insert_with(|| Leaf::of(default));
            leaf.add(&conditions, ret);
        }
    }
    Ok(bpf::search(&ranges(&leaves, abis, default)))
}

/// Returns the first number and the action of each range, starting at zero.
fn ranges(leaves: &BTreeMap<u32, Leaf>, abis: &[Abi], default: u32) -> Vec<(u32, Leaf)> {
    let unknown = Leaf::of(RET_ERRNO | ENOSYS);
    let ordinary = Leaf::of(default);
    let mut ranges: Vec<(u32, Leaf)> = Vec::new();
    let mut push = |from: u32, leaf: &Leaf| {
        if ranges.last().is_none_or(|(_, before)| before != leaf) {
            ranges.push((from, leaf.clone()));
        }
    };
    for known in abis.iter().flat_map(|abi| table::known(*abi)) {
        for number in known.clone() {
            push(number, leaves.get(&number).unwrap_or(&ordinary));
        }
        push(known.end, &unknown);
    }
    if abis == [Abi::X86_64] {
        push(X32_BIT, &Leaf::of(RET_KILL_PROCESS));
    }
    ranges
}

fn action(action: LinuxSeccompAction, errno: Option<u32>) -> Result<u32, SeccompError> {
    let with = |base: u32, default: u32| base | (errno.unwrap_or(default) & 0xffff);
    Ok(match action {
        LinuxSeccompAction::ScmpActKill | LinuxSeccompAction::ScmpActKillThread => 0,
        LinuxSeccompAction::ScmpActKillProcess => RET_KILL_PROCESS,
        LinuxSeccompAction::ScmpActTrap => 0x0003_0000,
        LinuxSeccompAction::ScmpActErrno => with(RET_ERRNO, 1),
        LinuxSeccompAction::ScmpActTrace => with(0x7ff0_0000, 1),
        LinuxSeccompAction::ScmpActLog => 0x7ffc_0000,
        LinuxSeccompAction::ScmpActAllow => 0x7fff_0000,
        other @ LinuxSeccompAction::ScmpActNotify => return Err(SeccompError::Action(other)),
    })
}

/// The alternatives under which a rule holds: each a list of conditions that must all be met.
///
/// Conditions on different arguments are all wanted; several on one argument are alternatives, as
/// runc and libseccomp read them.
fn conditions(rule: &LinuxSyscall) -> Result<Vec<Vec<Condition>>, SeccompError> {
    let args = rule.args().as_deref().unwrap_or_default();
    let converted: Vec<_> = args
        .iter()
        .map(|arg| condition(arg, rule))
        .collect::<Result<_, _>>()?;
    let repeated = (0..6).any(|index| args.iter().filter(|arg| arg.index() == index).count() > 1);
    if repeated {
        Ok(converted.into_iter().map(|one| vec![one]).collect())
    } else {
        Ok(vec![converted])
    }
}

fn condition(arg: &LinuxSeccompArg, rule: &LinuxSyscall) -> Result<Condition, SeccompError> {
    let index = u32::try_from(arg.index())
        .ok()
        .filter(|index| *index < 6)
        .ok_or_else(|| {
            SeccompError::Argument(
                arg.index(),
                rule.names().first().cloned().unwrap_or_default(),
            )
        })?;
    let second = arg.value_two().unwrap_or(0);
    let (comparison, value, mask) = match arg.op() {
        LinuxSeccompOperator::ScmpCmpNe => (Comparison::NotEqual, arg.value(), u64::MAX),
        LinuxSeccompOperator::ScmpCmpLt => (Comparison::Less, arg.value(), u64::MAX),
        LinuxSeccompOperator::ScmpCmpLe => (Comparison::LessOrEqual, arg.value(), u64::MAX),
        LinuxSeccompOperator::ScmpCmpEq => (Comparison::Equal, arg.value(), u64::MAX),
        LinuxSeccompOperator::ScmpCmpGe => (Comparison::GreaterOrEqual, arg.value(), u64::MAX),
        LinuxSeccompOperator::ScmpCmpGt => (Comparison::Greater, arg.value(), u64::MAX),
        // The first value is the mask here.
        LinuxSeccompOperator::ScmpCmpMaskedEq => (Comparison::Equal, second, arg.value()),
    };
    Ok(Condition {
        index,
        comparison,
        value,
        mask,
    })
}

fn flags(policy: &LinuxSeccomp) -> u64 {
    let flag = |flag: &LinuxSeccompFilterFlag| match flag {
        LinuxSeccompFilterFlag::SeccompFilterFlagTsync => 1,
        LinuxSeccompFilterFlag::SeccompFilterFlagLog => 2,
        LinuxSeccompFilterFlag::SeccompFilterFlagSpecAllow => 4,
        // Only meaningful with a notification listener.
        _ => 0,
    };
    policy
        .flags()
        .iter()
        .flatten()
        .map(flag)
        .fold(0, |all, one| all | one)
}
