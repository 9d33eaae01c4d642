//! Finds problems for the operators' web page: stores of MQTT sessions that are short of room, and devices that cannot stay connected.

use super::{Attention, Inputs, Level, Problem};
use crate::ops::page::tenants::name;

pub(super) fn find(inputs: &Inputs<'_>, attention: &mut Attention) {
    attention.add_first(&inputs.samples.shortages, |shortage| {
        let tenant = name(inputs.tenants, shortage.tenant);
        let cause =
            format!("The view Devices lists the clients that hold most. Next step: {}.", shortage.remedy(tenant));
        let command = inputs.command(&format!("sessions --sort backlog --tenant {tenant}"));
        Problem::new(Level::Warning, shortage.title(tenant), cause, command)
    });
    let context = inputs.context;
    attention.add_first(context.clients.relapses.lines(None, context.clock.now()), |line| {
        Problem::new(Level::Warning, "A device cannot stay connected", line, inputs.command("status"))
    });
}
