//! What the program in a simulated container does, which its spec says.

use skep_proto::image::BUILT_IN;
use skep_proto::spec::TaskSpec;

/// The variable that names the program. Without it, a container starts at once.
const VARIABLE: &str = "PROGRAM=";
/// Milliseconds that a named program takes to become healthy.
const START_TIME: u64 = 700;
/// Milliseconds after which [`Program::Crashes`] exits.
pub const CRASHES_AFTER: u64 = 600;

/// The behaviour of one version of a service.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Program {
    /// It runs until it is stopped.
    Works,
    /// It exits with an error soon after its start.
    Crashes,
    /// It never becomes healthy.
    Hangs,
    /// Its image cannot be pulled.
    Missing,
    /// A job that exits with 0 soon after its start.
    JobSucceeds,
    /// A job that exits with an error soon after its start.
    JobFails,
}

impl Program {
    /// The program of a spec, if it names one.
    pub fn of(spec: &TaskSpec) -> Option<Self> {
        let mut env = spec.container.env.iter();
        let name = env.find_map(|it| it.strip_prefix(VARIABLE))?;
        let all = [
            Self::Works,
            Self::Crashes,
            Self::Hangs,
            Self::Missing,
            Self::JobSucceeds,
            Self::JobFails,
        ];
        all.into_iter().find(|it| format!("{it:?}") == name)
    }

    /// Whether it ends by itself also once the faults are over.
    pub fn is_job(self) -> bool {
        matches!(self, Self::JobSucceeds | Self::JobFails)
    }

    /// The code with which it exits after [`CRASHES_AFTER`], if it does.
    pub fn exit_code(self) -> Option<i32> {
        match self {
            Self::Crashes | Self::JobFails => Some(1),
            Self::JobSucceeds => Some(0),
            Self::Works | Self::Hangs | Self::Missing => None,
        }
    }

    /// Makes a spec run this program, from an image that has to be `pulled` or one that every node has.
    pub fn install(self, spec: &mut TaskSpec, pulled: bool) {
        spec.container.env = vec![format!("{VARIABLE}{self:?}")];
        spec.container.image.name = match pulled || self == Self::Missing {
            true => "registry.example.com/web".into(),
            false => BUILT_IN.into(),
        };
    }

    /// Milliseconds that the start of a container takes in addition.
    pub fn start_time(spec: &TaskSpec) -> u64 {
        Self::of(spec).map_or(0, |_| START_TIME)
    }
}
