//! The flags of the service options, generated from [`option::ALL`].

use clap::builder::{PossibleValuesParser, ValueParser};
use clap::{Arg, ArgAction, ArgMatches, Args, Command, FromArgMatches};
use skep_proto::option::{self, ServiceOption};

use super::labels::LabelChanges;

/// One flag for each service option.
#[derive(Debug, Default)]
pub(crate) struct OptionArgs {
    /// What the flags do to the service's labels.
    pub(crate) labels: LabelChanges,
}

impl Args for OptionArgs {
    fn augment_args(command: Command) -> Command {
        command.args(option::ALL.iter().map(flag))
    }

    fn augment_args_for_update(command: Command) -> Command {
        Self::augment_args(command)
    }
}

impl FromArgMatches for OptionArgs {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let mut labels = LabelChanges::default();
        for option in option::ALL {
            let Some(values) = matches.get_many::<String>(option.flag) else {
                continue;
            };

            let value = Vec::from_iter(values.cloned()).join(option::SEPARATOR);
            // The managers take the end of a stack's backups only as an explicit request.
            if value == option::AUTO && option.label != option::BACKUP.label {
                labels.remove.push(option.label);
            } else {
                labels.add.push((option.label, value));
            }
        }
        Ok(Self { labels })
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        *self = Self::from_arg_matches(matches)?;
        Ok(())
    }
}

fn flag(option: &'static ServiceOption) -> Arg {
    let action = if option.is_list {
        ArgAction::Append
    } else {
        ArgAction::Set
    };
    Arg::new(option.flag)
        .long(option.flag)
        .help(option.help)
        .help_heading(option.heading)
        .value_name(option.value_name)
        .value_parser(option_parser(option))
        .allow_negative_numbers(true)
        .action(action)
}

/// Accepts the values of an option and `auto`, as a `String`.
pub(crate) fn option_parser(option: &'static ServiceOption) -> ValueParser {
    if option.values.is_empty() {
        return ValueParser::new(move |text: &str| match text {
            option::AUTO => Ok(text.to_owned()),
            _ => option.check(text).map(|()| text.to_owned()),
        });
    }

    let values = option.values.iter().copied().chain([option::AUTO]);
    PossibleValuesParser::new(values).into()
}
