//! Finds problems of the other brokers for the web page of the *controller*, to which they report. A broker's own words appear only
//! in the cause, never in a command.

use std::cmp::Reverse;

use super::{Attention, Inputs, Level, Problem, counted};
use crate::controller::brokers::BrokerState;

pub(super) fn find(inputs: &Inputs<'_>, attention: &mut Attention) {
    let brokers = inputs.context.controller.brokers.list(inputs.now);
    attention.add_first(brokers.iter().filter(|of| of.state == BrokerState::Silent), |of| {
        let cause = "It has stopped calling this controller, so its state is not known, and it may miss changes. Does it run? \
                     Can it reach the controller's port?";
        let problem = Problem::new(Level::Critical, format!("Broker {} is silent", of.broker), cause, "glocal status");
        Problem { since_s: of.last_call_s, ..problem.place(format!("at {}", of.broker)) }
    });

    // Each broker has one entry, so that none can hide the others.
    let troubled = brokers.iter().filter_map(|of| Some((of, of.problems.first()?)));
    let ranked = troubled.enumerate().map(|(index, found)| ((found.1.critical, Reverse(index)), found));
    attention.add_largest(ranked, |(of, first)| {
        let level = if first.critical { Level::Critical } else { Level::Warning };
        let verb = if of.state == BrokerState::Silent { "has last reported" } else { "reports" };
        let title = format!("Broker {} {verb} {}", of.broker, counted(of.problem_count(), "problem"));
        let texts: Vec<_> = of.problems.iter().take(3).map(|problem| problem.text.as_str()).collect();
        Problem::new(level, title, texts.join(" · "), "glocal status").place(format!("at {}", of.broker))
    });
}
