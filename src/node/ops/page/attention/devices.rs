//! Finds problems for the operators' web page: stores of MQTT sessions that are short of room.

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
}
