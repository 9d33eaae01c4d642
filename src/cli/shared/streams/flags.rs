//! Turns a [table of settings](glocal_tenant::table) into the flags of a command.

use clap::{Arg, ArgAction, ArgMatches, Command};
use glocal_client::Source;
use glocal_core::name::RawFilter;
use glocal_settings::human::size;
use glocal_tenant::names::name;
use glocal_tenant::origins::origin;
use glocal_tenant::table::{Flag, Form, Row, Settings, parse_lease, parse_limit, parse_period, subjects_of};
use glocal_wire::mqtt::names::{TopicError, filters_of, space_warning, topic_warning};

use crate::shared::terminal::output::complain;

/// The flags for the settings table `S`. If `ALL` is false, the rows that are marked as special get no flags.
#[derive(Debug)]
pub(crate) struct Flags<S, const ALL: bool = true>(pub(crate) S);

impl<S: Settings, const ALL: bool> Flags<S, ALL> {
    fn rows() -> impl Iterator<Item = Row<S>> {
        S::rows().into_iter().filter(|row| ALL || !row.is_special)
    }
}

impl<S: Settings, const ALL: bool> clap::Args for Flags<S, ALL> {
    fn augment_args(command: Command) -> Command {
        command.args(Self::rows().flat_map(|row| args_of(&row)))
    }

    fn augment_args_for_update(command: Command) -> Command {
        Self::augment_args(command)
    }
}

impl<S: Settings, const ALL: bool> clap::FromArgMatches for Flags<S, ALL> {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let mut flags = Self(S::default());
        flags.update_from_arg_matches(matches)?;
        Ok(flags)
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        for Row { form, flag, off, .. } in Self::rows() {
            if let Some(flag) = flag {
                apply_flag(&form, matches, flag.name, &mut self.0);
            }
            if off.is_some_and(|off| matches.get_flag(off.name)) {
                turn_off(&form, &mut self.0);
            }
        }
        Ok(())
    }
}

/// Returns the flag of a row, and the flag that turns its setting off in an update, if there is one.
fn args_of<S: Settings>(row: &Row<S>) -> Vec<Arg> {
    let Some(flag) = row.flag else { return Vec::new() };
    let mut arg = with_parser(&row.form, plain_arg(flag));
    if let Some(value_name) = flag.value_name {
        arg = arg.value_name(value_name);
    }
    let Some(off) = row.off else { return vec![arg] };
    vec![arg, plain_arg(off).action(ArgAction::SetTrue).requires("update").conflicts_with(flag.name)]
}

fn plain_arg(Flag { name, help, short, heading, conflicts, .. }: Flag) -> Arg {
    let arg = Arg::new(name).long(name).short(short).help(help).conflicts_with_all(conflicts);
    match heading {
        Some(heading) => arg.help_heading(heading),
        None => arg,
    }
}

/// Adds the value parser for the setting's type (`form`) to a flag.
fn with_parser<S>(form: &Form<S>, flag: Arg) -> Arg {
    let list = |flag: Arg| flag.action(ArgAction::Append);
    match form {
        Form::Switch(_) => flag.action(ArgAction::SetTrue),
        Form::Count(range, _) => flag.value_name("N").value_parser(clap::value_parser!(u64).range(range.clone())),
        &Form::Limit(max, _) => flag.value_name("N").value_parser(move |text: &str| parse_limit(text, max)),
        Form::Size(_) => flag.value_name("SIZE").value_parser(size),
        Form::Period(_) => flag.value_name("DURATION").value_parser(parse_period),
        Form::Leases(_) => list(flag).value_name("DURATION").value_delimiter(',').value_parser(parse_lease),
        Form::Text(_) => flag.value_name("TEXT"),
        Form::Name(_) => flag.value_name("NAME").value_parser(name),
        Form::Word(words, _) => flag.value_parser(words.to_vec()).hide_possible_values(true),
        Form::Subjects(_) => list(flag).value_name("FILTER"),
        Form::Topics(_) => list(flag).value_name("FILTER").value_parser(parse_topics),
        Form::Origin(_) => flag.value_name("ORIGIN").value_parser(parse_origin),
        Form::Origins(_) => list(flag).value_name("ORIGIN").value_parser(parse_origin),
    }
}

/// Stores the value of a flag. Returns `None` if the flag is not given.
fn apply_flag<S>(form: &Form<S>, matches: &ArgMatches, id: &str, given: &mut S) -> Option<()> {
    fn all<T: Clone + Send + Sync + 'static>(matches: &ArgMatches, id: &str) -> Option<Vec<T>> {
        Some(matches.get_many::<T>(id)?.cloned().collect())
    }
    match form {
        Form::Switch(set) if matches.get_flag(id) => set(given, true),
        Form::Switch(_) => return None,
        Form::Count(_, set) | Form::Limit(_, set) | Form::Size(set) => set(given, *matches.get_one(id)?),
        Form::Period(set) => set(given, *matches.get_one(id)?),
        Form::Leases(set) => set(given, all(matches, id)?),
        Form::Text(set) | Form::Name(set) | Form::Word(_, set) => set(given, all(matches, id)?.pop()?),
        Form::Subjects(set) => set(given, all(matches, id)?),
        Form::Topics(set) => set(given, subjects_of(&all(matches, id)?)),
        Form::Origin(set) => set(given, all(matches, id)?.pop()?),
        Form::Origins(set) => set(given, all(matches, id)?),
    }
    Some(())
}

fn turn_off<S>(form: &Form<S>, given: &mut S) {
    match form {
        Form::Switch(set) => set(given, false),
        Form::Origins(set) => set(given, Vec::new()),
        _ => {}
    }
}

fn parse_topics(text: &str) -> Result<Vec<RawFilter>, TopicError> {
    if let Some(warning) = space_warning(text) {
        complain("warning", &warning);
    }
    filters_of(text)
}

fn parse_origin(text: &str) -> Result<Source, String> {
    let source = origin(text)?;
    if let Some(warning) = topic_warning(&source.filter_subject) {
        complain("warning", &warning);
    }
    Ok(source)
}
